package ledger

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/go-api-gateway-pro/gateway/internal/state"
	"github.com/go-api-gateway-pro/gateway/limiter/quota/losses"
)

// sparesKey is a key of indexTable. Its value is a JSON array with the fingerprints of the processes in spare files
// whose usage and warnings Redis has. Nobody can delete their records, so each start would otherwise replay them.
const sparesKey = "replayed_spares"

// AddSpare adds the unsent usage and the warnings in the file of a node that has not come back, unless they were
// replayed before. It only reads the spare. Call it before [Ledger.TakeUnsent].
func (l *Ledger) AddSpare(spare File) error {
	replayed, err := l.readReplayedSpares()
	if err != nil {
		return fmt.Errorf("cannot read which spare files were replayed: %w", err)
	}
	processes, err := readSpare(spare)
	if err != nil {
		return err
	}

	for name, process := range processes {
		fingerprint := process.fingerprint(name)
		l.spares = append(l.spares, fingerprint)
		if slices.Contains(replayed, fingerprint) {
			continue
		}

		if known := l.unsent[name]; known != nil {
			known.merge(process)
		} else {
			l.unsent[name] = process
		}
	}
	return nil
}

// NoteSparesReplayed records that Redis has all that [Ledger.AddSpare] has found. It is safe for concurrent use.
func (l *Ledger) NoteSparesReplayed() error {
	if len(l.spares) == 0 {
		return nil
	}

	value, _ := json.Marshal(l.spares) // cannot fail
	return l.file.Write(state.Record{Table: indexTable, Key: sparesKey, Value: value})
}

func (l *Ledger) readReplayedSpares() (fingerprints []string, err error) {
	stored, err := l.file.Get(indexTable, sparesKey)
	if err == nil && stored != nil {
		err = json.Unmarshal(stored, &fingerprints)
	}
	return fingerprints, err
}

// readSpare returns the processes that have records or a warning in a spare file, by their names.
func readSpare(spare File) (map[string]*Process, error) {
	processes, err := readUnsent(spare)
	if err != nil {
		return nil, err
	}
	announcements, err := losses.ReadAnnouncements(spare.Get)
	if err != nil {
		return nil, fmt.Errorf("cannot read the record of lost usage: %w", err)
	}

	for name, announcement := range announcements {
		if processes[name] == nil {
			processes[name] = &Process{Unsent: map[string]*Unsent{}}
		}
		processes[name].Announcement = announcement
	}
	for _, process := range processes {
		process.IsSpare = true
	}
	return processes, nil
}

// fingerprint tells the copies of a process's records apart, because each change of a record raises its LastCall.
func (p *Process) fingerprint(name string) string {
	var sum int64
	for _, usage := range p.Unsent {
		sum += usage.LastCall // may overflow
	}
	return fmt.Sprintf("%s %d", name, sum)
}

// merge adds another copy of the process. The newer record of each count wins.
func (p *Process) merge(other *Process) {
	p.Stop = cmp.Or(p.Stop, other.Stop)

	for key, usage := range other.Unsent {
		if known := p.Unsent[key]; known == nil || known.LastCall < usage.LastCall {
			p.Unsent[key] = usage
		}
	}
}
