package container

import (
	"errors"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestPodsGetNoIDsOfTheMachine(t *testing.T) {
	taken := slices.Concat(
		parseAccountIDs("root:x:0:0::/root:/bin/sh\nann:x:65536:196607::/:\n\nodd\n"),
		parseSubordinateIDs("bob:262143:2\nclusterparts:65536:655360\n#eve:327680:65536\n"),
	)

	for _, pod := range []string{"a", "b", "c", "d"} {
		if first, found := chooseFreeIDs(IDRange{First: idsPerPod, Count: 5 * idsPerPod}, taken, pod); first != 327680 {
			t.Errorf("pod %s gets the IDs from %d (%t)", pod, first, found)
		}
	}

	if first, found := chooseFreeIDs(IDRange{First: idsPerPod, Count: 4 * idsPerPod}, taken, "a"); found {
		t.Errorf("a pod gets the IDs from %d", first)
	}
}

func TestIDsAndSysctlsOfAConfigAreChecked(t *testing.T) {
	for _, c := range []struct {
		cfg  Config
		path string
	}{
		{Config{UserIDs: IDRange{First: 100_000}}, "UserIDs.First"},
		{Config{UserIDs: IDRange{Count: 1000}}, "UserIDs.Count"},
		{Config{UserIDs: IDRange{First: 1<<32 - idsPerPod, Count: idsPerPod}}, "UserIDs.Count"},
		{Config{UnsafeSysctls: []string{"net.*", "kernel.*"}}, "UnsafeSysctls[1]"},
		{Config{UnsafeSysctls: []string{"net.*.x"}}, "UnsafeSysctls[0]"},
		{Config{UnsafeSysctls: []string{"vm.swappiness"}}, "UnsafeSysctls[0]"},
	} {
		c.cfg.Dir = "dir"
		if f, ok := errors.AsType[*clusterparts.FieldError](c.cfg.Validate()); !ok || f.Path != c.path {
			t.Errorf("%+v: %v", c.cfg, c.cfg.Validate())
		}
	}
}

func FuzzIDsOfTheMachine(f *testing.F) {
	f.Add("ann:x:65536:196607::/:\nbob:4294967295:8589934591\n")
	f.Fuzz(func(t *testing.T, text string) {
		for _, s := range slices.Concat(parseAccountIDs(text), parseSubordinateIDs(text)) {
			if s.first >= s.end {
				t.Errorf("the span %v is empty", s)
			}
		}
	})
}
