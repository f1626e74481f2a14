package certificates

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Config configures certificates that a certificate authority issues automatically, as Let's Encrypt does.
type Config struct {
	Domains []string `yaml:"domains"` // each gets a certificate of its own
	Email   string   `yaml:"email"`   // for notices from the certificate authority
	// DirectoryURL is the ACME server's directory. Empty: Let's Encrypt.
	DirectoryURL string `yaml:"directory_url"`
	// CAFile contains certificates in PEM that verify the ACME server. Empty: the system roots.
	CAFile string `yaml:"ca_file"`
	// StorageDir keeps the certificates and the key of the account on a single node. Empty: Redis keeps them.
	StorageDir string `yaml:"storage_dir"`
}

// Validate returns all problems joined. Each is a [check.FieldError].
func (c Config) Validate() error {
	var problems []error
	for i, domain := range c.Domains {
		name := strings.Trim(domain, "abcdefghijklmnopqrstuvwxyz0123456789-.")
		if name != "" || !strings.Contains(strings.Trim(domain, "."), ".") || net.ParseIP(domain) != nil {
			problems = append(problems, check.Errorf(fmt.Sprintf("domains[%d]", i), "must be a domain in lower case such as api.example.com, without wildcards, got %q",
				domain))
		}
	}
	if len(c.Domains) == 0 && (c.Email != "" || c.DirectoryURL != "" || c.CAFile != "" || c.StorageDir != "") {
		problems = append(problems, check.Errorf("domains", "must name a domain if another key is set, got none"))
	}
	if u, err := url.Parse(c.DirectoryURL); c.DirectoryURL != "" && (err != nil || u.Scheme != "https" || u.Host == "") {
		problems = append(problems, check.Errorf("directory_url", "must be an https URL, got %q", secret.InURL(c.DirectoryURL)))
	}
	return errors.Join(problems...)
}
