package config

import (
	"errors"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// In the tables of docs/migrate, all code in the columns about this gateway is a key or a valid setting. A setting in a
// column of defaults changes nothing.
func TestMigrationTables(t *testing.T) {
	t.Parallel()
	for _, page := range []string{"kong.md", "traefik.md", "nginx.md", "ingress-nginx.md"} {
		text := readFile(t, "../../docs/migrate/"+page)

		// The minimum for each title shows that the tables are still found.
		columns := map[string]int{"this gateway": 40, "default of this gateway": 4}
		if page == "ingress-nginx.md" {
			columns = map[string]int{"this gateway": 20}
		}

		for title, atLeast := range columns {
			check := checkDocumented
			if strings.HasPrefix(title, "default") {
				check = checkIsDefault
			}

			found := codeInLastColumn(text, title)
			if len(found) < atLeast {
				t.Errorf("%s has only %d keys in the columns %q", page, len(found), title)
			}
			for _, code := range found {
				if err := check(code); err != nil {
					t.Errorf("%s: `%s`: %v", page, code, err)
				}
			}
		}
	}
}

// TestMigrationTables would prove nothing if its checks accepted everything.
func TestWrongKeysInMigrationTablesAreFound(t *testing.T) {
	t.Parallel()
	// Four keys that do not exist at that path, and three settings with an unknown key or value.
	for _, code := range []string{
		"strip_path", "server.tls.cert", "retry.attempts.max", "tls.cert_file",
		"retry: {tries: 1}", "balance: least_conn", "rate_limit: {quota: 5, per: year}",
	} {
		if checkDocumented(code) == nil {
			t.Errorf("`%s` is accepted", code)
		}
	}

	// The defaults are 120 s and 5 s.
	for _, code := range []string{"timeout_ms: 60000", "server: {read_timeout_ms: 60000}"} {
		if checkDocumented(code) != nil || checkIsDefault(code) == nil {
			t.Errorf("`%s` must be valid, but not the default", code)
		}
	}
}

// codeInLastColumn returns the code in the last column of all tables in which it has this title.
func codeInLastColumn(page, title string) (found []string) {
	code := regexp.MustCompile("`([^`]+)`")
	for table := range strings.SplitSeq(page, "\n\n") {
		if head, _, _ := strings.Cut(table, "\n"); !strings.HasSuffix(head, "| "+title+" |") {
			continue
		}
		for row := range strings.Lines(table) {
			cells := strings.Split(row, "|")
			for _, match := range code.FindAllStringSubmatch(cells[len(cells)-2], -1) {
				found = append(found, match[1])
			}
		}
	}
	return found
}

// checkDocumented checks a key such as retry.attempts, or a setting such as "retry: {attempts: 1}". Both can belong to
// a route or to the top of the file.
func checkDocumented(code string) error {
	if strings.Contains(code, ":") {
		_, err := parseSetting(code)
		return err
	}

	// retry.attempts becomes "retry: {attempts: null}".
	key := strings.ReplaceAll(code, ".", ": {") + ": null" + strings.Repeat("}", strings.Count(code, "."))
	_, _, inRoute := decode("routes: [{" + key + "}]")
	_, _, atTop := decode(key)
	if inRoute == nil || atTop == nil {
		return nil
	}
	return errors.Join(inRoute, atTop)
}

// checkIsDefault is like checkDocumented, but a setting must also change nothing.
func checkIsDefault(code string) error {
	if !strings.Contains(code, ":") {
		return checkDocumented(code)
	}

	got, err := parseSetting(code)
	defaults, defaultsErr := parseSetting("")
	if err := errors.Join(err, defaultsErr); err != nil {
		return err
	}
	if !reflect.DeepEqual(got.Redacted(), defaults.Redacted()) {
		return errors.New("is not the default")
	}
	return nil
}

// parseSetting parses a minimal file with a setting in its route or, if that fails, at its top level.
func parseSetting(setting string) (*Config, error) {
	required := `path: "/*", upstream: "http://a"`
	if key, _, _ := strings.Cut(setting, ":"); key == "respond" || key == "redirect" || key == "upstreams" {
		required = `path: "/*"`
	}
	parse := func(top, route string) (*Config, error) {
		return Parse([]byte("jwt: {secret: a}\nroutes: [{<<: {"+required+"}, "+route+"}]\n"+top), env())
	}

	cfg, inRoute := parse("", setting)
	if inRoute == nil {
		return cfg, nil
	}
	cfg, atTop := parse(setting, "")
	if atTop == nil {
		return cfg, nil
	}
	return nil, errors.Join(inRoute, atTop)
}
