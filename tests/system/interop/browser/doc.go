// Package browser tests the cluster page and Swagger UI in Chromium, with real gateways behind them.
// Every test also fails if the browser reports an error in the console, a violation of the
// Content-Security-Policy or a request to another origin.
package browser
