// Package applications puts third-party programs behind the gateway, with one of their usual clients each. Each is
// first tested behind nginx: whatever works behind nginx must work behind the gateway. The route of each application
// has the settings from the table in docs/guides/applications.md, and a cache, which no application may notice.
package applications
