package status

import (
	"slices"
	"testing"
	"time"

	"github.com/go-api-gateway-pro/gateway/node/pipeline/refusal"
	"github.com/go-api-gateway-pro/gateway/proxy/pool"
)

// chatView returns a view with one route of two groups, in which the named upstreams are unreachable.
func chatView(down ...string) *View {
	view := &View{
		Now: time.Now(),
		Routes: []Route{{
			Route:     "chat",
			Upstreams: []string{"large-1", "large-2", "small"},
			Backups:   []string{"cloud"},
			Groups: []UpstreamGroup{
				{IfJSON: "model is large", Upstreams: []string{"large-1", "large-2"}, Backups: []string{"cloud"}},
				{Upstreams: []string{"small"}},
			},
		}},
	}
	for _, name := range down {
		backend := pool.BackendStatus{Backend: name, Upstream: name, Health: pool.Unreachable}
		view.Backends = append(view.Backends, Backend{BackendStatus: backend})
	}
	return view
}

func TestGroupThatIsDownIsAProblemOfItsRoute(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name    string
		down    []string
		failing string
		want    []string
	}{
		{
			name: "one of two upstreams",
			down: []string{"large-1"},
		},
		{
			name: "all primary upstreams",
			down: []string{"large-1", "large-2"},
			want: []string{"route chat has only backups for requests where model is large"},
		},
		{
			name: "the backup too",
			down: []string{"large-1", "large-2", "cloud"},
			want: []string{"route chat has no working upstream for requests where model is large"},
		},
		{
			name:    "the 5xx responses are only a symptom",
			down:    []string{"small"},
			failing: "5xx",
			want:    []string{"route chat has no working upstream for requests that meet no if_json"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			view := chatView(test.down...)
			view.Routes[0].Failing = test.failing

			var got []string
			for _, problem := range findProblems(view, 0) { // 0: no members are expected
				if problem.Kind == "route" {
					got = append(got, problem.Text)
				}
			}

			if !slices.Equal(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
		})
	}
}

// A request counts for all upstreams of its route while its body is read, and then for its group.
func TestFullBulkheadOfAGroupNamesItsRoute(t *testing.T) {
	t.Parallel()
	for _, bulkhead := range []string{"small", "cloud+large-1+large-2", "cloud+large-1+large-2+small"} {
		view := chatView()
		view.Refusals = []refusal.Refusal{{Route: "chat", At: view.Now, Culprit: bulkhead}}

		problems := bulkheadProblems(view)

		want := "upstream " + bulkhead + " (route chat) has used up its share of a node"
		if len(problems) != 1 || problems[0].Text != want {
			t.Errorf("got %+v, want %q", problems, want)
		}
	}
}
