// Package release tests what is shipped: the binary, the archives, the workflows that publish them, and the upgrade
// from the last release. Its subfolders test the deployments. `make test-release` runs all of them.
package release
