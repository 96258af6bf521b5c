package datadir

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
)

// TestGolden pins the formats of the identity file and of the record of the applied entry.
func TestGolden(t *testing.T) {
	a, b := NodeID("a#0123456789abcdef"), NodeID("b#fedcba9876543210")
	p := &Proposal{Ballot: 3, Cluster: ClusterID{1, 15: 2}, Members: []Member{{a, "10.0.0.1:7000"}, {b, "host:7001"}}}
	i := Identity{ID: a, ClusterName: "cluster", Cluster: ClusterID{9}, Proposal: p, LogStarted: true, Recovering: true}

	file := goldentest.Format(t, "testdata/node.v1", i.encodeFile())
	if got, err := decodeIdentity(file); err != nil || !reflect.DeepEqual(got, i) {
		t.Errorf("%+v, %v", got, err)
	}

	record := appliedRecord{node: a, index: 7, term: 3, sealedIn: "0000000000000002.wal"}
	if got := decodeApplied(goldentest.Format(t, "testdata/applied.v1", record.encodeFile())); got != record {
		t.Errorf("%+v", got)
	}

	later := bytes.Clone(file)
	later[len(identityMagic)-1] = 77
	if _, err := decodeIdentity(later); !errors.Is(err, ErrVersion) || !strings.Contains(err.Error(), "77") {
		t.Errorf("a later version: %v", err)
	}
}
