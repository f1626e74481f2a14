package testutil

import "net/http"

// Client replaces [http.DefaultClient] in tests. Do not close its idle connections: that fails the request of a
// parallel test if its response has no body and has just arrived. httptest.Server.Close does so to the default client.
var Client = &http.Client{Transport: &http.Transport{}, Timeout: Timeout}
