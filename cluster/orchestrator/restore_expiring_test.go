package orchestrator

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestRestoreNamesEachPodThatWillExpire(t *testing.T) {
	if text := describeExpiring(nil); text != "" {
		t.Errorf("without such pods the text is %q", text)
	}

	at := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	got := describeExpiring([]workload.Pod{
		{Namespace: "default", Name: "a", Expires: at},
		{Namespace: "boxes", Name: "b", Owner: "/app/ada", Expires: at},
	})

	want := podsWillExpire + "  2030-01-02T03:04:05Z  default/a\n  2030-01-02T03:04:05Z  boxes/b, of \"/app/ada\"\n"
	if got != want {
		t.Errorf("the text is %q, want %q", got, want)
	}
}
