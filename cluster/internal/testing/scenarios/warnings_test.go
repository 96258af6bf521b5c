package scenarios

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestSoundStartWithTLSGivesNoWarning(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		time.Sleep(siteFailover)
		for name, n := range s.nodes {
			for _, e := range n.Events() {
				if e.Reason == "Warning" { // what the node and its parts have logged
					t.Errorf("%s: %+v", name, e)
				}
			}
		}
	})
}
