package push

import (
	"encoding/json"
	"time"

	"github.com/go-api-gateway-pro/gateway/cluster"
)

const (
	reportTTL      = time.Hour        // reports of members that have left are ignored at once
	renewInterval  = 20 * time.Minute // of a report that stays the same
	resendInterval = time.Second      // during a push, because messages can be lost
)

// memberReport is what a member shares about itself.
type memberReport struct {
	Running   string `json:"running"`               // hash of its configuration
	IsOwnFile bool   `json:"is_own_file,omitempty"` // no push put that configuration there, or has replaced it elsewhere
	Uses      string `json:"uses,omitempty"`        // ID of the version that it runs because of a push
	Edited    string `json:"edited,omitempty"`      // ID of the version that it ran because of a push, until an edit
	Checked   string `json:"checked,omitempty"`     // ID of the newest version that it has checked
	Refusal   string `json:"refusal,omitempty"`     // why it cannot use that version
	Failure   string `json:"failure,omitempty"`     // why it does not run the current version
}

// reportSender sends the report of this member when it has changed, or is old.
type reportSender struct {
	records   *cluster.Records // the latest reports of all members
	broadcast func([]byte)
	last      memberReport
	lastAt    time.Time
}

func (s *reportSender) send(r memberReport, interval time.Duration, now time.Time) {
	if r == s.last && now.Sub(s.lastAt) < interval {
		return
	}
	payload, err := json.Marshal(r)
	if err != nil {
		panic("BUG: a report cannot be encoded: " + err.Error())
	}
	s.last, s.lastAt = r, now
	s.broadcast(s.records.Set(payload))
}

// usage reports whether a member runs the configuration of v, and whether a member does so because of that push.
func usage(v Version, reports map[string]memberReport) (isRun, isUsed bool) {
	if v.ID == "" {
		return false, false
	}
	for _, r := range reports {
		isRun, isUsed = isRun || r.Running == v.Hash, isUsed || r.Uses == v.ID
	}
	return isRun, isUsed
}

// memberReports returns the latest reports of the live members. It is empty for a member that has sent none.
func (p *Pusher) memberReports() map[string]memberReport {
	reports := map[string]memberReport{}
	for _, m := range p.options.Peer.Members() {
		reports[m.Name] = memberReport{}
	}
	for _, record := range p.reports.records.All() {
		var r memberReport
		if _, isLive := reports[record.Owner]; isLive && json.Unmarshal(record.Payload, &r) == nil {
			reports[record.Owner] = r
		}
	}
	return reports
}
