package admin

import "net/http"

// RouteRequest is the body of POST /route: a request to explain.
type RouteRequest struct {
	Method  string            `json:"method"`
	URL     string            `json:"url"`
	Headers map[string]string `json:"headers"`
	IP      string            `json:"ip"`
	Claims  map[string]string `json:"claims"`
}

// explainRoute responds to POST /route. It changes nothing. It is not a GET, because the request can have credentials.
func (s *Server) explainRoute(w http.ResponseWriter, r *http.Request) {
	request := RouteRequest{Method: http.MethodGet}
	if !readJSON(w, r, &request, `{"method": "GET", "url": "https://example.com/a"}`) {
		return
	}
	result, err := s.opts.Explain(request)
	if err != nil {
		writeError(w, http.StatusBadRequest, err)
		return
	}
	s.writeJSON(w, http.StatusOK, result)
}
