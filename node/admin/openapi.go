package admin

import (
	"cmp"
	_ "embed"
	"encoding/json"

	"github.com/gofiber/fiber/v3"
)

// document is the OpenAPI 3.0 document of the port. Operations and requests are written by hand in openapi.yaml.
// `make schema` adds the role that each handler requires, and the schemas of responses, which it generates from the Go
// types that the handlers encode.
//
// A new endpoint needs its operation in openapi.yaml, and a row in docs/reference/admin-api.md. In the tests, it needs
// its type in responseTypes, and a request in TestResponsesMatchTheDocument.
//
//go:embed openapi.json
var document []byte

// openAPI responds to GET /api/openapi.json with the document, after filling in the gateway's version.
func (s *Server) openAPI(c fiber.Ctx) error {
	var doc map[string]any
	_ = json.Unmarshal(document, &doc) // cannot fail, because the document is generated
	doc["info"].(map[string]any)["version"] = cmp.Or(s.opts.Version, "dev")

	return sendJSON(c, fiber.StatusOK, doc)
}
