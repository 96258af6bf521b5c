package clusterparts_test

import (
	"testing"

	cp "github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
)

func TestSelectorKeepsNoArgument(t *testing.T) {
	match := aliastest.Generate[cp.Labels](1)
	exprs := []cp.Requirement{{Key: "a", Operator: cp.OpIn, Values: aliastest.Generate[[]string](1)}}
	s, err := cp.NewSelector(match, exprs...)
	if err != nil {
		t.Fatal(err)
	}

	want := s.String()
	aliastest.Mutate([]any{match, exprs, s.Requirements()})
	if got := s.String(); got != want {
		t.Errorf("%q has become %q", want, got)
	}
}

func TestWatchesKeepNoList(t *testing.T) {
	nodes := []cp.Node{{Name: "a"}}
	watches := []cp.Watch[cp.Node]{cp.Of(cp.Node.Key, nodes...)}
	merged := cp.Merge(watches...)

	aliastest.Mutate(nodes)
	watches[0] = cp.Of(cp.Node.Key)
	if got, err := cp.Collect(t.Context(), merged); err != nil || got["a"].Name != "a" {
		t.Errorf("got %v, %v", got, err)
	}
}
