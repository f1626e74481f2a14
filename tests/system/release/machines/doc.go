// Package machines tests the files for machines without containers: the archive, the packages, the systemd unit in
// deploy/systemd, and the setup that docs/operate/systemd.md builds from deploy/machines.
//
// Each machine boots a real systemd under systemd-nspawn, from the image of .ci/machine, and has the address that the
// guide gives it. That needs root. The tests run one after the other, because a sentinel that gets no CPU time for
// three seconds replaces a healthy master.
package machines
