package cli

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/node/admin/status"
	"github.com/go-api-gateway-pro/gateway/node/server/acme"
)

const (
	// renewalTimeout is how long gateway certificates renew waits. A node gives up an order after five minutes.
	renewalTimeout = 6 * time.Minute
	// renewalPollPause is the time between two looks at the order.
	renewalPollPause = time.Second
)

func (a *app) certificatesCommand() *cobra.Command {
	const short = "Order a certificate now, with a new key"
	renew := a.command("renew DOMAIN", short, apiFlags, a.renewCertificate)
	renew.Long = short + `.

DOMAIN is one of server.tls.acme.domains. The command waits for the result, and
the other nodes serve the certificate about ten seconds later. It does not
revoke the old one. Let's Encrypt issues five certificates a week for a domain.`

	return group("certificates", "List certificates, and renew those from ACME",
		a.listCommand("list", "List the certificates of the data port", "DOMAIN\tEXPIRES\tFAILURE", listCertificates),
		renew,
	)
}

// listCertificates returns all certificates twice: as a value for --json, and as table rows. See [app.listCommand].
func listCertificates(view *status.View) (_ any, rows []string) {
	for _, c := range view.Certificates {
		rows = append(rows, row(c.Domain, c.Expires, cmp.Or(c.Failure, c.ReloadFailure)))
	}
	return view.Certificates, rows
}

// renewCertificate asks for a new certificate, and waits until the node has it or reports a failure.
func (a *app) renewCertificate(args []string) error {
	var before acme.Status
	body := map[string]string{"domain": args[0]}
	if _, err := a.call(http.MethodPost, "/certificates/renew", body, &before); err != nil {
		return err
	}

	for start := time.Now(); time.Since(start) < renewalTimeout; {
		time.Sleep(renewalPollPause)

		var view status.View
		if _, err := a.call(http.MethodGet, "/cluster", nil, &view); err != nil {
			return fmt.Errorf("the order goes on, but its result is unknown: %w", err)
		}

		// A file can cover the same domain. It has neither a serial number here, nor a failure.
		hasResult := func(c acme.Status) bool {
			isNew := c.Serial != "" && c.Serial != before.Serial
			return c.Domain == before.Domain && (isNew || c.Failure != "")
		}
		if i := slices.IndexFunc(view.Certificates, hasResult); i >= 0 {
			return a.printRenewal(view.Certificates[i], before)
		}
	}
	return fmt.Errorf("there is no result after %v, but the nodes keep trying; see gateway status", renewalTimeout)
}

func (a *app) printRenewal(after, before acme.Status) error {
	if after.Serial == before.Serial {
		return fmt.Errorf("cannot get a certificate for %s: %s; the next attempt is at %s",
			after.Domain, after.Failure, after.NextAttempt.Format(time.RFC3339))
	}
	return a.print(after, row(after.Domain+" has a new certificate, with the serial number "+after.Serial))
}
