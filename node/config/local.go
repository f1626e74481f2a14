package config

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"reflect"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// localSections returns the sections that may differ between nodes.
func (c *Config) localSections() []strictyaml.Field {
	sections := strictyaml.Key{}.Fields(reflect.ValueOf(*c))
	return slices.DeleteFunc(sections, func(f strictyaml.Field) bool { return !f.Is("local") })
}

// RestartRequired returns the changed settings that need a restart, in alphabetical order.
func RestartRequired(running, next *Config) []string {
	changed := []string{}

	// The cluster's secret keys can be rotated while the node runs. But adding the first or removing the last one
	// switches encryption on or off, which needs a restart.
	if (len(running.Cluster.SecretKey) == 0) != (len(next.Cluster.SecretKey) == 0) {
		changed = append(changed, "cluster.secret_key")
	}

	// The domains can change too, unless that switches ACME on or off.
	if len(running.Server.TLS.ACME.Domains) > 0 && len(next.Server.TLS.ACME.Domains) > 0 {
		withOldDomains := *next
		withOldDomains.Server.TLS.ACME.Domains = running.Server.TLS.ACME.Domains
		next = &withOldDomains
	}

	nextSections := next.localSections()
	for i, section := range running.localSections() {
		if section.Is("reloadable") {
			continue
		}
		if running.source.IsOff(section.Name) != next.source.IsOff(section.Name) {
			changed = append(changed, section.Name)
		}

		nextValues := strictyaml.FieldsOf(nextSections[i].Value)
		for _, f := range section.Fields(section.Value) {
			if !f.Is("reloadable") && !reflect.DeepEqual(f.Value.Interface(), nextValues[f.Name].Interface()) {
				changed = append(changed, section.Name+"."+f.Name)
			}
		}
	}

	slices.Sort(changed)
	return changed
}

// hashShared returns the [Config.Hash] of the YAML that c was decoded from.
func (c *Config) hashShared(root *yaml.Node) string {
	var doc map[string]any
	if root != nil {
		doc, _ = strictyaml.Plain(root).(map[string]any)
	}

	for _, section := range c.localSections() {
		delete(doc, section.Name)
	}
	maps.DeleteFunc(doc, func(section string, value any) bool {
		return value == nil || strictyaml.IsExtension(section) // an empty section is the same as a missing one
	})

	canonical, err := json.Marshal(doc) // sorts keys
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(canonical)
	return hex.EncodeToString(sum[:8])
}
