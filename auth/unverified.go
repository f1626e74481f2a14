package auth

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/golang-jwt/jwt/v5"
)

// The JWT library decodes a token's JSON before it checks the signature. Decoded JSON can be 50 times as large as its
// text, and deep nesting grows the goroutine's stack to megabytes. Anybody can send such a token, so its claims stay
// text until the signature is verified, and these limits bound the rest.
const (
	// maxHeaderValues limits the values in a token's header, which must be decoded to find the key. Real headers have
	// three, or about 15 with an embedded key and its certificates.
	maxHeaderValues = 64
	// maxDepth limits the nesting of the claims, because even skipping JSON takes memory for each level. Keycloak's
	// roles have four levels.
	maxDepth = 64
)

var (
	errLargeHeader = fmt.Errorf("%w: its header has more than %d values", jwt.ErrTokenMalformed, maxHeaderValues)
	errDeepClaims  = fmt.Errorf("%w: its claims have more than %d levels", jwt.ErrTokenMalformed, maxDepth)
)

// checkComplexity returns an error if a token exceeds maxHeaderValues or maxDepth. Call it before any parser.
func checkComplexity(token string) error {
	header, rest, _ := strings.Cut(token, ".")
	claims, _, _ := strings.Cut(rest, ".")

	if values, _ := measureJSON(header); values > maxHeaderValues {
		return errLargeHeader
	}
	if _, depth := measureJSON(claims); depth > maxDepth {
		return errDeepClaims
	}
	return nil
}

// measureJSON returns about how many values a segment of a token has in its objects and arrays, and how deeply they are
// nested. It does not validate the segment.
func measureJSON(segment string) (values, depth int) {
	text, _ := base64.RawURLEncoding.DecodeString(segment) // the parser rejects invalid Base64 before it reads any JSON

	level := 0
	isInString := false
	for i := 0; i < len(text); i++ {
		switch char := text[i]; {
		case char == '"':
			isInString = !isInString
		case isInString && char == '\\':
			i++ // the next character is escaped
		case isInString:
		case char == '{', char == '[':
			values++
			level++
			depth = max(depth, level)
		case char == '}', char == ']':
			level--
		case char == ',':
			values++
		}
	}
	return values, depth
}

// rawClaims are the claims of a token as JSON text. They take no more memory than the token.
type rawClaims struct {
	jwt.RegisteredClaims // always empty; it provides the methods of [jwt.Claims]

	text []byte
}

// UnmarshalJSON implements [json.Unmarshaler].
func (c *rawClaims) UnmarshalJSON(text []byte) error {
	if !bytes.HasPrefix(text, []byte("{")) {
		return errors.New("the claims are not a JSON object")
	}

	c.text = bytes.Clone(text)
	return nil
}

// GetIssuer returns the iss claim without decoding the others. Package json also takes "ISS" for that name. That can
// select the wrong issuer, which then rejects the token, because it validates iss in the decoded claims.
func (c *rawClaims) GetIssuer() (name string, err error) {
	var claims struct {
		Issuer json.RawMessage `json:"iss"`
	}
	if err := json.Unmarshal(c.text, &claims); err != nil || claims.Issuer == nil {
		return "", err
	}

	if json.Unmarshal(claims.Issuer, &name) != nil {
		return "", fmt.Errorf("%w: iss must be a string", jwt.ErrInvalidType)
	}
	return name, nil
}

// decode returns all claims. Call it only for a token whose signature is verified.
func (c *rawClaims) decode() (jwt.MapClaims, error) {
	decoder := json.NewDecoder(bytes.NewReader(c.text))
	decoder.UseNumber() // keeps the precision of 64-bit IDs

	var claims jwt.MapClaims
	err := decoder.Decode(&claims)
	return claims, err
}
