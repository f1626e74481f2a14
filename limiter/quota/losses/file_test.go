package losses

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/tests/harness/testutil"
)

// openStateFile returns an empty state file.
func openStateFile(t *testing.T) *state.File {
	t.Helper()
	file := testutil.Must(state.Open(state.Options{Dir: t.TempDir()}))
	t.Cleanup(func() { _ = file.Close() })
	return file
}

// startSavedTracker returns the tracker of a process that uses the file. Its saver is not closed before the test ends,
// so to the next process, it looks as if it had crashed.
func startSavedTracker(t *testing.T, node string, file File) *Tracker {
	t.Helper()
	tracker := New(nil, node, nil, nil)
	saver := testutil.Must(StartSaver(tracker, file, zerolog.Nop()))
	t.Cleanup(saver.Close)

	tracker.SetBroadcast(func([]byte) { saver.Notify() })
	return tracker
}

// If the only node crashes in an outage, its successors must warn of the usage that it has admitted.
func TestUnsentUsageIsRememberedAcrossCrashes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		file := openStateFile(t)
		startSavedTracker(t, "first", file).SetUnsent([]string{"2000-01"}, time.Now())
		synctest.Wait()

		// The second process sends all of its own usage.
		second := startSavedTracker(t, "second", file)
		second.SetUnsent([]string{"2000-02"}, time.Now())
		synctest.Wait()
		second.SetUnsent(nil, time.Now())
		synctest.Wait()

		third := startSavedTracker(t, "third", file)
		if got := third.Warnings("2000-01", time.Now()); len(got) != 1 {
			t.Errorf("got %q for the period of the first process, want one warning", got)
		}
		if got := third.Warnings("2000-02", time.Now()); len(got) != 0 {
			t.Errorf("got %q for the period of the second process, want no warning", got)
		}
	})
}

// faultyFile is a state file whose writes first call fault, which can fail or block.
type faultyFile struct {
	*state.File

	fault func() error
}

func (f faultyFile) Write(records ...state.Record) error {
	if err := f.fault(); err != nil {
		return err
	}
	return f.File.Write(records...)
}

func TestFailedSaveIsRepeatedWithoutAnotherChange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		file := openStateFile(t)
		repairedAt := time.Now().Add(time.Minute)
		fullForAMinute := func() error {
			if time.Now().Before(repairedAt) {
				return errors.New("no space left on device")
			}
			return nil
		}

		first := startSavedTracker(t, "first", faultyFile{File: file, fault: fullForAMinute})
		first.SetUnsent([]string{"2000-01"}, time.Now())
		time.Sleep(time.Minute + retryInterval)
		synctest.Wait()

		if got := startSavedTracker(t, "second", file).Warnings("2000-01", time.Now()); len(got) != 1 {
			t.Errorf("got %q, want one warning", got)
		}
	})
}

func TestHungDiskDoesNotKeepTheSaverFromClosing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hang := func() error {
			<-t.Context().Done()
			return t.Context().Err()
		}
		tracker := New(nil, "first", nil, nil)
		saver := testutil.Must(StartSaver(tracker, faultyFile{File: openStateFile(t), fault: hang}, zerolog.Nop()))
		tracker.SetUnsent([]string{"2000-01"}, time.Now())

		start := time.Now()
		saver.Close()

		if took := time.Since(start); took != closeTimeout {
			t.Errorf("closing took %v, want %v", took, closeTimeout)
		}
	})
}

// Later releases must read this value.
func TestStoredFormOfUnsentUsage(t *testing.T) {
	t.Parallel()
	const stored = `{"unsent":{"first":{"periods":["2027-01"],"at":"2027-01-08T12:00:00Z"}}}`
	file := openStateFile(t)
	if err := file.Write(state.Record{Table: "losses", Key: "unsent", Value: []byte(stored)}); err != nil {
		t.Fatal(err)
	}

	got := startSavedTracker(t, "second", file).Warnings("2027-01", time.Now())

	const want = "a node has not reported all its usage and refunds to Redis around 2027-01-08T12:00:00Z"
	if len(got) != 1 || got[0] != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
