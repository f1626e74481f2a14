package admin

import (
	"cmp"

	"github.com/gofiber/fiber/v3"

	"github.com/go-api-gateway-pro/gateway/node/admin/explain"
)

// MaxRouteRequestBytes bounds an encoded [RouteRequest]. It is larger than [maxBodyBytes], to have room for a prompt.
const MaxRouteRequestBytes = 32 << 10

// RouteRequest is the body of POST /route: a request to explain.
type RouteRequest struct {
	Method  string            `json:"method"`
	URL     string            `json:"url"`
	Headers map[string]string `json:"headers"`
	Body    string            `json:"body,omitempty"`
	IP      string            `json:"ip"`
	Claims  map[string]string `json:"claims"`
}

// routeResponse is the response of POST /route.
type routeResponse struct {
	*explain.Result
	Text string `json:"text"` // the result as `gateway route` prints it
}

// explainRoute responds to POST /route. It changes nothing, but it is not a GET, because the request to explain can
// contain credentials.
func (s *Server) explainRoute(c fiber.Ctx) error {
	var in RouteRequest
	const example = `{"method": "GET", "url": "https://example.com/a"}`
	if err := readJSONUpTo(c, MaxRouteRequestBytes, &in, example); err != nil {
		return err
	}

	result, err := explain.Running(s.opts.Pipeline).Explain(explain.Request{
		Method:  cmp.Or(in.Method, fiber.MethodGet),
		URL:     in.URL,
		Headers: explain.HeaderLines(in.Headers),
		Body:    in.Body,
		IP:      in.IP,
		Claims:  in.Claims,
	})
	if err != nil {
		return withStatus(fiber.StatusBadRequest, err)
	}

	return sendJSON(c, fiber.StatusOK, routeResponse{Result: result, Text: result.Text()})
}
