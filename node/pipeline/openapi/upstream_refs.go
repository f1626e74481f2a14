package openapi

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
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

// inlinePathItems replaces the $ref of each path item with a copy of the fields that it refers to, so that they are
// translated and filtered like the item's own. The copies together have the same bounds as a document.
func inlinePathItems(doc object) error {
	const maxChain = 8 // ends a cycle of references

	var addedBytes, addedTokens int
	items := as[object](doc["paths"])
	for _, path := range slices.Sorted(maps.Keys(items)) {
		for range maxChain {
			item := as[object](items[path])
			target := resolveRef(doc, as[string](item["$ref"]))
			if target == nil {
				break
			}

			// Make a deep copy, because moveRefs would rewrite a shared value several times.
			text, err := encode(target)
			if err != nil {
				return err
			}
			addedBytes += len(text)
			addedTokens += estimateTokens(text)
			if addedBytes > MaxBytes || addedTokens > maxTokens {
				return errTooComplex
			}
			inlined, err := decodeJSON(text)
			if err != nil {
				return err
			}

			delete(item, "$ref")
			maps.Copy(inlined, item)
			items[path] = inlined
		}
	}
	return nil
}

// resolveRef returns the object at a local reference such as #/components/pathItems/Item, or nil.
func resolveRef(doc object, address string) object {
	pointer, isLocal := strings.CutPrefix(address, "#/")
	if !isLocal {
		return nil
	}

	target := doc
	for segment := range strings.SplitSeq(pointer, "/") {
		target = as[object](target[unescapeSegment(segment)])
	}
	return target
}

// unescapeSegment decodes one segment of a reference, which is a JSON Pointer (RFC 6901) in the fragment of a URL.
func unescapeSegment(segment string) string {
	key, _ := url.PathUnescape(segment) // an invalid segment becomes "", and so refers to nothing
	key = strings.ReplaceAll(key, "~1", "/")
	return strings.ReplaceAll(key, "~0", "~")
}

// pathField names a part of a path item. Operations with different servers have different public paths.
type pathField struct {
	path  string
	field string // a method such as "get", or "" for what all operations share
}

// moveRefs rewrites the references that point into a path item, because translating has renamed the item to its public
// path. For example, if /items has become /shop/items, then #/paths/~1items/get becomes #/paths/~1shop~1items/get.
// Tools that bundle several files write such references.
func moveRefs(doc object, publicPaths map[pathField]string) error {
	escape := strings.NewReplacer("~", "~0", "/", "~1")

	addedBytes := 0
	walkRefs(doc, func(owner object, key, address string) {
		path, rest, _ := strings.Cut(strings.TrimPrefix(address, "#/paths/"), "/")
		path = unescapeSegment(path)
		field, _, _ := strings.Cut(rest, "/")
		public := cmp.Or(publicPaths[pathField{path: path, field: field}], publicPaths[pathField{path: path}])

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
