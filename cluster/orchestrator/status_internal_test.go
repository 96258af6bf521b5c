package orchestrator

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/container/registry"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestStatusCountsTheCopiesOfImages(t *testing.T) {
	var quorum raftstore.Quorum
	for _, name := range []string{"s1", "s2", "s3", "s4", "s5"} {
		quorum.Voters = append(quorum.Voters, raftstore.Voter{Name: name, Healthy: true})
	}

	for tolerance, want := range []string{
		"No server may fail now. Too few servers have a copy of the image a:1 and 1 more. Wait",
		"1 server may fail. Too few servers have a copy of the image a:1 and 1 more. Wait",
		"2 servers may fail.\n",
		"2 servers may fail.\n",
	} {
		images := registry.Redundancy{FailureTolerance: tolerance, FewestCopies: []string{"a:1", "b:1"}}
		if got := describeTolerance(quorum, images); !strings.HasPrefix(got, want) {
			t.Errorf("if the images survive %d failures, status says %q; want %q", tolerance, got, want)
		}
	}
}
