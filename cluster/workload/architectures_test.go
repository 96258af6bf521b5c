package workload

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
)

func TestRowsAndIdentifiersAreTheSameOnAllArchitectures(t *testing.T) {
	const large = 0xf102030405060708
	created := time.Date(2040, 1, 2, 3, 4, 5, 6, time.UTC) // beyond 32 bits of seconds
	pod := Pod{Namespace: "default", Name: "web-0", Requests: map[string]int64{"memory": 1 << 40}}
	pod.Status = PodStatus{Node: "n1", Created: created, Serial: large, Placement: large}

	row, err := json.Marshal(pod)
	if err != nil {
		t.Fatal(err)
	}

	var text strings.Builder
	fmt.Fprintf(&text, "%s\n", row)
	fmt.Fprintln(&text, pod.UID())
	fmt.Fprintln(&text, schema.UID(pod.Key(), large, "part"))
	fmt.Fprintln(&text, schema.SaveName(pod.Key(), created, large))
	fmt.Fprintln(&text, schema.DirectoryVolume("default/data"))
	goldentest.Text(t, "testdata/identifiers.golden", text.String())
}

func TestLargePercentagesDoNotOverflow(t *testing.T) {
	for _, c := range []struct{ percent, total, want int }{
		{5000, maxPods, 50 * maxPods},
		{maxPods, maxPods, maxResolved},
	} {
		if got := Percent(c.percent).resolve(c.total, true); got != c.want {
			t.Errorf("%d%% of %d is %d, want %d", c.percent, c.total, got, c.want)
		}
	}
}
