package state_test

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
)

func TestDriversOfANodeAreBounded(t *testing.T) {
	for path, drivers := range map[string][]state.NodeDriver{
		"CSIDrivers:":                 make([]state.NodeDriver, 33),
		"CSIDrivers[0].Name:":         {{Name: "a/b", NodeID: "a"}},
		"CSIDrivers[1].Name:":         {{Name: "a", NodeID: "a"}, {Name: "a", NodeID: "b"}},
		"CSIDrivers[0].NodeID:":       {{Name: "a", NodeID: strings.Repeat("a", 257)}},
		"CSIDrivers[0].MaxVolumes:":   {{Name: "a", NodeID: "a", MaxVolumes: -1}},
		"CSIDrivers[0].TopologyKeys:": {{Name: "a", NodeID: "a", TopologyKeys: []string{"a b"}}},
	} {
		err := state.NodeAttributes{CSIDrivers: drivers}.ValidateCSIDrivers()
		if err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("%v; want an error for %s", err, path)
		}
	}
}
