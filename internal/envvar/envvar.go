// Package envvar names the environment variables that the gateway reads outside of its configuration. Package config
// has those that supply the default of a key.
package envvar

// These are the gateway's own variables, and the variables of terminals and systemd.
const (
	Environment  = "GATEWAY_ENV"    // with production, weak secrets are rejected
	Admin        = "GATEWAY_ADMIN"  // the address of the admin port that commands call
	NoColor      = "NO_COLOR"       // see https://no-color.org
	NotifySocket = "NOTIFY_SOCKET"  // where systemd expects the state of the service, see sd_notify(3)
	ReloadSocket = "RELOAD_SOCKET"  // where the node accepts the command to reload
	StateHome    = "XDG_STATE_HOME" // the default state directory is below it
	Home         = "HOME"           // the default of StateHome is below it

	VariablesFile = "GATEWAY_VARIABLES_FILE" // a file with more variables, which Docker Compose writes
)

// These are standard variables of OpenTelemetry. Its SDK reads further ones.
const (
	OTelDisabled       = "OTEL_SDK_DISABLED"
	OTelExporter       = "OTEL_TRACES_EXPORTER"
	OTelSampler        = "OTEL_TRACES_SAMPLER"
	OTelPropagators    = "OTEL_PROPAGATORS"
	OTLPEndpoint       = "OTEL_EXPORTER_OTLP_ENDPOINT"
	OTLPTracesEndpoint = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"
	OTLPProtocol       = "OTEL_EXPORTER_OTLP_PROTOCOL"
	OTLPTracesProtocol = "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"

	OTLPCertificate             = "OTEL_EXPORTER_OTLP_CERTIFICATE"
	OTLPTracesCertificate       = "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE"
	OTLPClientCertificate       = "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"
	OTLPTracesClientCertificate = "OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE"
	OTLPClientKey               = "OTEL_EXPORTER_OTLP_CLIENT_KEY"
	OTLPTracesClientKey         = "OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY"
)

// All returns the names above. They stay compatible, which a test checks.
func All() []string {
	return []string{
		Environment, Admin, NoColor, NotifySocket, ReloadSocket, StateHome, Home, VariablesFile,
		OTelDisabled, OTelExporter, OTelSampler, OTelPropagators,
		OTLPEndpoint, OTLPTracesEndpoint, OTLPProtocol, OTLPTracesProtocol,
		OTLPCertificate, OTLPClientCertificate, OTLPClientKey,
		OTLPTracesCertificate, OTLPTracesClientCertificate, OTLPTracesClientKey,
	}
}
