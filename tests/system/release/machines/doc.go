// Package machines tests the files for machines without containers: the systemd unit in deploy/systemd, and the setup
// that docs/operate/systemd.md builds from deploy/machines.
package machines
