package openapi

import (
	"net/url"
	"strings"
)

// removeExternalRefs deletes all references to other documents. Swagger UI would load them by itself, with the
// reader's cookies.
func removeExternalRefs(doc object) {
	walkRefs(doc, func(owner object, key, address string) {
		if !strings.HasPrefix(address, "#") {
			delete(owner, key)
		}
	})
}

// moveRefs rewrites the references that point into a path item, because translating has renamed the item to its public
// path. For example, if /items has become /shop/items, then #/paths/~1items/get becomes #/paths/~1shop~1items/get.
// Tools that bundle several files write such references.
func moveRefs(doc object, publicPaths map[string]string) error {
	// A reference is a JSON Pointer (RFC 6901) in the fragment of a URL.
	escape := strings.NewReplacer("~", "~0", "/", "~1")
	unescape := strings.NewReplacer("~0", "~", "~1", "/")

	addedBytes := 0
	walkRefs(doc, func(owner object, key, address string) {
		path, rest, _ := strings.Cut(strings.TrimPrefix(address, "#/paths/"), "/")
		path, _ = url.PathUnescape(path)
		public := publicPaths[unescape.Replace(path)]

		addedBytes += len(public)
		if public != "" && addedBytes <= MaxBytes {
			owner[key] = "#/paths/" + url.PathEscape(escape.Replace(public)) + "/" + rest
		}
	})

	if addedBytes > MaxBytes {
		return errTooComplex
	}
	return nil
}

// walkRefs calls visit for each field, at any depth of a decoded value, that refers to a document or to a part of one.
// visit may change or delete owner[key].
func walkRefs(value any, visit func(owner object, key, address string)) {
	for _, item := range as[[]any](value) {
		walkRefs(item, visit)
	}

	fields := as[object](value)
	for key, field := range fields {
		if address, isText := field.(string); isText && isRefKey(key) {
			visit(fields, key, address)
		}
		walkRefs(field, visit)
	}
}

func isRefKey(key string) bool {
	return key == "$ref" || key == "$id" || key == "externalValue" || key == "operationRef"
}
