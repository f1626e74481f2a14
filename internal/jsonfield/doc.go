// Package jsonfield reads a few fields from the JSON body of a request, so that limits, access rules and the choice of
// an upstream can depend on them.
//
// The gateway forwards the body as it is, and the upstream parses it again. JSON parsers disagree: of two members with
// one name, some take the first and some the last, and Go's encoding/json also takes "Model" for "model". A client
// could use that to be charged for one model and served by another. So a [Reader] accepts only what all common parsers
// read alike, and refuses the rest. It is strict only along its paths. Everywhere else, it checks just the syntax, so a
// prompt can have half an emoji.
//
// Applications disagree too: most take Ann and ann for one account. So values are compared in two ways. What grants
// something needs the exact value, and what counts or selects uses the result of [Fold].
//
// A body is read in one pass, in linear time, and is not copied. The package does not look into arrays.
//
// Its tests with requests are in tests/node/jsonfields.
package jsonfield
