package openapi

// These types are the objects of OpenAPI 3.0, with the fields that generated documents use.
type (
	document struct {
		OpenAPI    string                          `json:"openapi"`
		Info       info                            `json:"info"`
		Servers    []server                        `json:"servers"`
		Paths      map[string]map[string]operation `json:"paths"`
		Components components                      `json:"components"`
	}

	info struct {
		Title       string `json:"title"`
		Version     string `json:"version"`
		Description string `json:"description"`
	}

	operation struct {
		OperationID string                `json:"operationId"`
		Summary     string                `json:"summary"`
		Description string                `json:"description,omitempty"`
		Tags        []string              `json:"tags"`
		Servers     []server              `json:"servers,omitempty"`
		Parameters  []parameter           `json:"parameters,omitempty"`
		RequestBody *requestBody          `json:"requestBody,omitempty"`
		Security    []map[string][]string `json:"security,omitempty"`
		Responses   map[string]any        `json:"responses"` // each value is a response, or a reference to one
	}

	parameter struct {
		Name        string            `json:"name"`
		In          string            `json:"in"`
		Required    bool              `json:"required"`
		Description string            `json:"description"`
		Schema      map[string]string `json:"schema"`
	}

	requestBody struct {
		Description string             `json:"description"`
		Content     map[string]content `json:"content"`
	}

	response struct {
		Description string             `json:"description"`
		Headers     map[string]any     `json:"headers,omitempty"`
		Content     map[string]content `json:"content,omitempty"`
	}

	content struct {
		Schema map[string]any `json:"schema"`
	}

	components struct {
		SecuritySchemes map[string]map[string]string `json:"securitySchemes"`
		Schemas         map[string]any               `json:"schemas"`
		Headers         map[string]any               `json:"headers"`
		Responses       map[string]response          `json:"responses"`
	}
)
