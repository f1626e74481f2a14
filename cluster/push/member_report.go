package push

import (
	"bytes"
	"encoding/json"
	"time"
)

const (
	// maxReports is more than there are members, because a node has a new name after each restart. The oldest report is
	// evicted, and its member writes it again if it still runs.
	maxReports     = 4096
	resendInterval = time.Second // during a push, because messages can be lost
)

// memberReport is what a member shares about itself.
type memberReport struct {
	Running   string `json:"running"`               // hash of its configuration
	IsOwnFile bool   `json:"is_own_file,omitempty"` // no push installed that configuration, or replaced it elsewhere
	Uses      string `json:"uses,omitempty"`        // ID of the version that it runs because of a push
	Edited    string `json:"edited,omitempty"`      // ID of the version that it ran because of a push, until an edit
	Checked   string `json:"checked,omitempty"`     // ID of the newest version that it has checked
	Refusal   string `json:"refusal,omitempty"`     // why it cannot use that version
	Failure   string `json:"failure,omitempty"`     // why it does not run the current version
}

// sendReport sends the report of this member if it has changed. If somebody waits for it, it is also repeated.
func (p *Pusher) sendReport(isAwaited bool) {
	value, _ := json.Marshal(p.member.report()) // cannot fail
	if !bytes.Equal(value, p.reports.Get(p.member.name)) {
		p.member.sent, _ = p.reports.Set(p.member.name, value, time.Time{}) // it fits, and the map evicts
	} else if !isAwaited || time.Since(p.member.sentAt) < resendInterval {
		return
	}
	p.options.Shared.Publish(p.member.sent)
	p.member.sentAt = time.Now()
}

// isRun reports whether a member runs the configuration with this hash.
func isRun(hash string, reports map[string]memberReport) bool {
	for _, r := range reports {
		if r.Running == hash {
			return true
		}
	}
	return false
}

// isInUse reports whether a live member runs this version because of a push.
func (p *Pusher) isInUse(v Version) bool {
	for _, r := range p.memberReports() {
		if v.ID != "" && r.Uses == v.ID {
			return true
		}
	}
	return false
}

// memberReports returns the latest reports of the live members. It is empty for a member that has sent none.
func (p *Pusher) memberReports() map[string]memberReport {
	reports := map[string]memberReport{}
	for _, name := range p.options.Peer.Names() {
		var r memberReport
		_ = json.Unmarshal(p.reports.Get(name), &r)
		reports[name] = r
	}
	return reports
}
