package fakeredis_test

import (
	"io"
	"testing"
	"testing/synctest"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"

	"github.com/go-api-gateway-pro/gateway/tests/harness/fakeredis"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

func TestStopWaitsForARunningCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		redis := miniredis.NewMiniRedis()
		client := testutil.Must(redis.Dial())
		defer client.Close()

		proceed := make(chan struct{})
		redis.Server().SetPreHook(func(*server.Peer, string, ...string) (isHandled bool) {
			<-proceed
			return false
		})
		testutil.Must(io.WriteString(client, "*1\r\n$4\r\nINFO\r\n"))
		synctest.Wait()

		go fakeredis.Stop(redis)
		synctest.Wait()
		close(proceed) // INFO panics if the server has been reset
		synctest.Wait()

		if redis.Server() != nil {
			t.Error("the server is still running")
		}
	})
}
