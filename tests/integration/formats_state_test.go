package integration

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// recordedState has state directories as ZIP archives.
type recordedState struct {
	Changes []byte `json:"changes"` // after [makeChanges], on a node with Redis and a cluster key
	Usage   []byte `json:"usage"`   // after [recordState], on a node with neither

	UsageAt time.Time `json:"usage_at"` // decides the period
}

// archiveState returns the state directory of a stopped node, without the path of its temporary configuration.
func archiveState(t *testing.T, node *harness.Node) []byte {
	t.Helper()
	dir := os.DirFS(harness.StateDirectory(node.File))

	files := fstest.MapFS{}
	for _, name := range testutil.Must(fs.Glob(dir, "*/*")) {
		data := testutil.Must(fs.ReadFile(dir, name))
		if json.Valid(data) {
			data = []byte(strings.ReplaceAll(string(data), node.File, "/etc/gateway/config.yaml"))
		}
		files[name] = &fstest.MapFile{Data: data, Mode: 0o600}
	}

	var archive bytes.Buffer
	writer := zip.NewWriter(&archive)
	if err := writer.AddFS(files); err != nil {
		t.Fatal(err)
	}
	if err := writer.Close(); err != nil {
		t.Fatal(err)
	}
	return archive.Bytes()
}

// withRecordedState unpacks a state directory, and adds it to a configuration.
func withRecordedState(t *testing.T, config harness.Config, archive []byte) harness.Config {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, testutil.Must(zip.NewReader(bytes.NewReader(archive), int64(len(archive))))); err != nil {
		t.Fatal(err)
	}

	config.Server = fmt.Sprintf("drain_delay_ms: 0, state_dir: %q", dir)
	return config
}

// singleNodeWithQuota returns the configuration of a node that has neither Redis nor a cluster key.
func singleNodeWithQuota() harness.Config {
	config := limitConfig(noRedis, recordedQuota)
	config.NoClusterKey = true
	return config
}

// recordState archives the state directory of a stopped node, and that of another one with the usage of [recordUsage].
func recordState(t *testing.T, changed *harness.Node) *recordedState {
	t.Helper()
	node := startNode(t, singleNodeWithQuota())

	sendRequests(t, node, 3, "ann", "pro").CheckStatus(t, "the third request of ann", 200)
	sendRequests(t, node, 5, "bob", noPlan).CheckStatus(t, "the fifth request of bob", 200)
	node.Stop()

	return &recordedState{Changes: archiveState(t, changed), Usage: archiveState(t, node), UsageAt: time.Now().UTC()}
}

// A node that starts with nothing but the state directory of an earlier release has all changes, and bills all usage.
func TestRecordedStateDirectory(t *testing.T) {
	forEachRecording(t, func(t *testing.T, recorded recording) {
		if recorded.State == nil {
			t.Skip("the recording has no state directory")
		}

		config := withRecordedState(t, formatsConfig(t, noRedis), recorded.State.Changes)
		node := startFormatsNodeWith(t, config, twoHoursLater)
		expectChanges(t, node, recorded.Secrets)
		expectSessions(t, node, recorded.Sessions)

		clock := testutil.NewRunningClock()
		clock.Set(recorded.State.UsageAt)
		node = startNodeWithClock(t, withRecordedState(t, singleNodeWithQuota(), recorded.State.Usage), clock)
		want := map[string]int{"ann": 3, "bob": 5}
		if list := listUsage(t, node, ""); !maps.Equal(list.counts(), want) || list.Warning != "" {
			t.Errorf("got %v and the warning %q, want %v", list, list.Warning, want)
		}
	})
}
