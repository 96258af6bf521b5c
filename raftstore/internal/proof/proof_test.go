package proof

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

var five = []datadir.NodeID{"a", "b", "c", "d", "e"}

// proofOf returns what asker learns of broken links. It gets no report from a node that it cannot call.
func proofOf(asker datadir.NodeID, broken []Finding) Proof {
	reports := map[datadir.NodeID]Report{}
	for _, id := range five {
		if !slices.Contains(broken, Finding{Unreachable, id, asker}) {
			own := slices.DeleteFunc(slices.Clone(broken), func(f Finding) bool { return f.From != id })
			reports[id] = Report{Findings: own}
		}
	}
	return New(asker, five, nil, reports)
}

func TestLargestGroupBlamesTheFewest(t *testing.T) {
	for _, test := range []struct {
		broken []Finding
		want   []datadir.NodeID
	}{
		{[]Finding{{Unreachable, "b", "c"}}, []datadir.NodeID{"a", "c", "d", "e"}},
		{[]Finding{{Unreachable, "b", "c"}, {Unreachable, "d", "c"}}, []datadir.NodeID{"a", "b", "d", "e"}},
		{[]Finding{{Unreachable, "b", "c"}, {Unreachable, "d", "e"}}, []datadir.NodeID{"a", "c", "e"}},
		{[]Finding{{OtherCluster, "stranger", "c"}}, five},
	} {
		if got := proofOf("a", test.broken).LargestGroup(five); !slices.Equal(got, test.want) {
			t.Errorf("%v gives %v", test.broken, got)
		}
	}
}

func TestHandoversDoNotGoRoundInCircles(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		var broken []Finding
		for range rng.IntN(8) {
			ends := rng.Perm(len(five))
			broken = append(broken, Finding{Unreachable, five[ends[0]], five[ends[1]]})
		}

		leaders := []datadir.NodeID{"a"}
		for {
			advice, ok := proofOf(leaders[len(leaders)-1], broken).AdviseHandover()
			if !ok || advice.IsGuess {
				break
			}
			if slices.Contains(leaders, advice.To) {
				t.Fatalf("with %v, %s leads again after %v", broken, advice.To, leaders)
			}
			leaders = append(leaders, advice.To)
		}
	}
}

func TestEncodingsArePinned(t *testing.T) {
	request := Request{Nodes: five[:2], Applied: 3, Patience: 4}
	encoded := "\x03\x04\x02\x01a\x01b"
	gotRequest, err := DecodeRequest([]byte(encoded + "more"))
	if err != nil || !reflect.DeepEqual(gotRequest, request) || string(request.Encode()) != encoded {
		t.Errorf("%+v, %q, %v", gotRequest, request.Encode(), err)
	}

	report := Report{Boot: 1, UnixTime: 2, Findings: []Finding{{Clock, "a", "b"}}}
	encoded = "\x01\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x01\x01\x05Clock\x01a\x01b"
	gotReport, err := DecodeReport([]byte(encoded + "more"))
	if err != nil || !reflect.DeepEqual(gotReport, report) || string(report.Encode()) != encoded {
		t.Errorf("%+v, %q, %v", gotReport, report.Encode(), err)
	}
}

func FuzzProbeMessages(f *testing.F) {
	f.Add(Request{Nodes: five}.Encode())
	f.Add(Report{Findings: []Finding{{Certificate, "a", "b"}}}.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if q, err := DecodeRequest(b); err == nil && (len(q.Nodes) > MaxNodes || q.Patience > MaxPatience) {
			t.Errorf("%+v is accepted", q)
		}

		report, _ := DecodeReport(b)
		p := New("a", five, five, map[datadir.NodeID]Report{"b": report})
		if group := p.LargestGroup(five); len(p.Faults()) == 0 && len(group) < len(five) {
			t.Errorf("%+v leaves only %v", report, group)
		}
	})
}
