package scenarios

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestCrowdOfCallsLeavesAWorkerItsOtherStreams(t *testing.T) {
	scale.Gate(t)

	atSessionSite(t, func(s *sessionSite) {
		crowded, other := s.startOn("w1", "default/a", "base"), s.startOn("w1", "default/b", "base")
		check(s.t, crowded.Start(s.ctx, "nap", session.Command{Args: []string{"sleep", "3600"}}))

		var crowd sync.WaitGroup
		defer crowd.Wait()

		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()

		direct := s.nodes["n1"].Session("default/a")
		for range 1100 {
			crowd.Go(func() {
				if _, err := direct.Attach(ctx, "nap", session.AttachOptions{}); ctx.Err() == nil {
					s.t.Errorf("a call of the crowd has ended: %v", err)
				}
			})
		}
		time.Sleep(3 * time.Second)

		must(crowded.Stat(s.ctx, "/etc/motd", session.FileOptions{}))(s.t)
		check(s.t, other.Start(s.ctx, "quick", session.Command{Args: []string{"true"}}))
		must(other.Attach(s.ctx, "quick", session.AttachOptions{}))(s.t)
	})
}
