package scenarios

import (
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestOneOfTwoServersStopsAndReturns(t *testing.T) {
	scale.Gate(t)

	atTokenSite(t, func(s *tokenSite) {
		token := s.openThree()
		s.stopTogether((*cluster.Node).Leave, "n3")

		s.stopTogether((*cluster.Node).GracefulStop, "n2")
		time.Sleep(5 * time.Second)
		check(s.t, s.nodes["n1"].Store.WaitReady(s.limited(time.Second)))

		s.startTogether(token, "n2")
	})
}
