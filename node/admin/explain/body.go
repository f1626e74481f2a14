package explain

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/valyala/fasthttp"
	"go.yaml.in/yaml/v3"

	"github.com/go-api-gateway-pro/gateway/internal/check"
	"github.com/go-api-gateway-pro/gateway/internal/jsonfield"
	"github.com/go-api-gateway-pro/gateway/internal/secret"
	"github.com/go-api-gateway-pro/gateway/internal/strictyaml"
)

// bodyHeaders returns the header lines that a client would add for the request's body.
func (r Request) bodyHeaders() (lines []string, err error) {
	if r.Body == "" {
		return nil, nil
	}

	if _, isSet := r.header(fasthttp.HeaderContentType); !isSet {
		lines = append(lines, "Content-Type: application/json")
	}

	size := strconv.Itoa(len(r.Body))
	declared, isDeclared := r.header(fasthttp.HeaderContentLength)
	_, isChunked := r.header(fasthttp.HeaderTransferEncoding)
	switch {
	case isChunked:
		return nil, check.Errorf("headers", "must not have a Transfer-Encoding together with a body, got both")
	case !isDeclared:
		lines = append(lines, "Content-Length: "+size)
	case declared != size:
		return nil, check.Errorf("headers", "must have no Content-Length or the body's %s bytes, got another", size)
	}
	return lines, nil
}

// header returns the first value of a header of the request.
func (r Request) header(name string) (value string, isSet bool) {
	for _, line := range r.Headers {
		if key, value, _ := strings.Cut(line, ":"); strings.EqualFold(key, name) {
			return strings.TrimSpace(value), true
		}
	}
	return "", false
}

// fields returns the values of JSON fields by their paths, with their secrets masked.
func (m *mask) fields(values jsonfield.Values) map[string]string {
	shown := map[string]string{}
	for _, value := range values {
		if secret.IsName(value.Path) {
			shown[value.Path] = secret.Mask
		} else {
			shown[value.Path] = m.text(value.Text)
		}
	}
	return shown
}

// decodeBody returns the body of a test. A string is the body itself, and any other value is converted to JSON.
func decodeBody(body strictyaml.Deferred, path string) (string, error) {
	value, err := toJSONValue(body, path)
	if err != nil || value == nil {
		return "", err
	}
	if text, isString := value.(string); isString {
		return text, nil
	}

	// Escapes for HTML would make the body larger than the one that a client sends.
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err = encoder.Encode(value)
	return strings.TrimSuffix(text.String(), "\n"), err
}

// toJSONValue converts a YAML value for package json, and expands its variables. Scalars keep their spelling, because
// conditions compare it: 4.10 does not become 4.1, and a date gets no time.
func toJSONValue(v strictyaml.Deferred, path string) (any, error) {
	var plain any
	if err := yaml.Unmarshal([]byte(v.Canonical()), &plain); err != nil || plain == nil {
		return nil, err
	}

	switch plain.(type) {
	case map[string]any:
		var members map[string]strictyaml.Deferred
		if err := v.Decode(&members, path); err != nil {
			return nil, err
		}

		object := map[string]any{}
		for name, member := range members {
			value, err := toJSONValue(member, path+"."+name)
			if err != nil {
				return nil, err
			}
			object[name] = value
		}
		return object, nil

	case []any:
		var elements []strictyaml.Deferred
		if err := v.Decode(&elements, path); err != nil {
			return nil, err
		}

		array := []any{}
		for i, element := range elements {
			value, err := toJSONValue(element, fmt.Sprintf("%s[%d]", path, i))
			if err != nil {
				return nil, err
			}
			array = append(array, value)
		}
		return array, nil

	case bool:
		return plain, nil
	}

	var text string
	err := v.Decode(&text, path)
	if _, isString := plain.(string); !isString && json.Valid([]byte(text)) {
		return json.Number(text), err
	}
	return text, err
}
