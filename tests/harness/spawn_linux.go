package harness

import "syscall"

// dieWithParent keeps a test that crashes from leaving processes behind, including paused ones.
func dieWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
