//go:build !race

package aliastest_test

import (
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
)

type value struct {
	Name     string
	Labels   map[string][]string
	Addrs    []netip.Addr
	Limit    *int
	Extra    any
	Children []value
	Selector *clusterparts.Selector
	Logger   *slog.Logger
}

func TestMutateChangesAllThatIsSharedAndNoClone(t *testing.T) {
	original := aliastest.Generate[value](1)
	shallow, clone := original, aliastest.Clone(original)
	aliastest.Mutate(original)

	if !reflect.DeepEqual(clone, aliastest.Generate[value](1)) {
		t.Error("the clone has changed")
	}
	if shallow.Name != clone.Name || shallow.Logger != nil {
		t.Errorf("name %q, logger %v", shallow.Name, shallow.Logger)
	}

	for _, name := range []string{"Labels", "Addrs", "Limit", "Children"} {
		got, was := reflect.ValueOf(shallow).FieldByName(name), reflect.ValueOf(clone).FieldByName(name)
		if reflect.DeepEqual(got.Interface(), was.Interface()) {
			t.Errorf("%s is unchanged", name)
		}
	}
}

func TestFillKeepsTheSampleValid(t *testing.T) {
	for seed := range uint64(10) {
		pod := aliastest.Fill(clusterparts.Pod{Namespace: "a", Name: "b"}, seed, clusterparts.Pod.Validate)
		if err := pod.Validate(); err != nil || len(pod.Labels) == 0 || len(pod.Addrs) == 0 {
			t.Errorf("seed %d: %+v, %v", seed, pod, err)
		}
	}
}

func TestSharedNamesWhatIsKept(t *testing.T) {
	type part struct {
		self   *part
		byName map[string]value
		tail   []netip.Addr
		limit  atomic.Pointer[int]
	}

	argument := aliastest.Generate[value](1)
	argument.Logger = slog.Default()
	p := &part{byName: map[string]value{"a": aliastest.Clone(argument)}}
	p.self = p
	if got := aliastest.Shared(p, argument); len(got) > 0 {
		t.Errorf("a clone shares %q", got)
	}

	p.byName["b"] = value{Labels: argument.Labels, Selector: argument.Selector}
	p.tail = argument.Addrs[len(argument.Addrs)-1:]
	p.limit.Store(argument.Limit)

	want := []string{
		"part.byName[].Labels is argument.Labels",
		"part.byName[].Selector is argument.Selector",
		"part.limit is argument.Limit",
		"part.tail is argument.Addrs",
	}
	if got := aliastest.Shared(p, argument); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
