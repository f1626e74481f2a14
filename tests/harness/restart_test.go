package harness

import (
	"os/exec"
	"sync"
	"testing"
)

// Until it calls exec, a child process keeps all ports of the test process open. The servers must not let that show.
func TestServersRestartWhileProcessesStart(t *testing.T) {
	Require(t, "restarts beside new processes", "sh")

	var starting sync.WaitGroup
	t.Cleanup(starting.Wait)
	starting.Go(func() {
		for t.Context().Err() == nil {
			if err := exec.Command("sh", "-c", ":").Run(); err != nil {
				t.Errorf("cannot start a process: %v", err)
				return
			}
		}
	})

	upstream := StartUpstream(t)
	relay := StartRelay(t, upstream.Addr)
	redis := startEmbeddedRedis(t)

	// Start and Open fail the test if the port is still in use. It takes many rounds to hit the moment before exec.
	for range 100 {
		upstream.Stop()
		upstream.Start()

		relay.Close()
		relay.Open()

		redis.Stop()
		redis.Start()
	}
}
