package config

import (
	"reflect"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
	"github.com/go-api-gateway-pro/gateway/node/configfile"
)

// RestartRequired returns the changed settings that need a restart, in alphabetical order.
func RestartRequired(running, next *Config) []string {
	reloadable := []string{
		"server.trusted_proxies", "server.proxy_protocol", "server.ipv6_prefix", "server.max_in_flight", "server.max_in_flight_per_client",
		"server.drain_delay_ms", "server.drain_timeout_ms",
		"admin.token", "admin.tokens", "admin.user_header", "admin.trusted_proxies",
	}
	wasEncrypted, isEncrypted := len(running.Cluster.SecretKey) > 0, len(next.Cluster.SecretKey) > 0
	if wasEncrypted == isEncrypted { // keys can be rotated, but encryption cannot be switched on or off
		reloadable = append(reloadable, "cluster.secret_key")
	}
	changed := []string{}
	after := strictyaml.FieldsOf(reflect.ValueOf(*next))
	for section, before := range strictyaml.FieldsOf(reflect.ValueOf(*running)) {
		if !configfile.IsNodeLocal(section) {
			continue
		}
		values := strictyaml.FieldsOf(after[section])
		for key, value := range strictyaml.FieldsOf(before) {
			path := section + "." + key
			if !reflect.DeepEqual(value.Interface(), values[key].Interface()) && !slices.Contains(reloadable, path) {
				changed = append(changed, path)
			}
		}
	}
	slices.Sort(changed)
	return changed
}
