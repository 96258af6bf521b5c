package state_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestTakenPodThatHasFinishedGivesUpItsHost(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		report := func(name string, phase workload.Phase) {
			l.check(l.Pods.Report(l.ctx, &workload.Pod{Namespace: "a", Name: name}, func(s *workload.PodStatus) {
				s.Phase, s.Ready = phase, phase == workload.Running
				s.Taken = &workload.Taken{Set: "/pool", ID: "lobby"}
			}))
		}

		// No gateway runs, so a call that has got the host waits in vain.
		expose := func(name string, want error) {
			ctx, cancel := context.WithTimeout(l.ctx, time.Second)
			defer cancel()

			_, err := l.Expose(ctx, "a/"+name, state.ExposeOptions{Host: "lobby.test", Port: "80"})
			if !errors.Is(err, want) {
				l.Errorf("exposing the %s pod: %v, want %v", name, err, want)
			}
		}

		for _, name := range []string{"first", "next"} {
			l.check(l.Pods.Put(l.ctx, "a/"+name, workload.Pod{Ports: []clusterparts.PodPort{{Port: 80}}}))
			report(name, workload.Running)
		}

		expose("first", context.DeadlineExceeded)
		expose("next", state.ErrHostTaken)

		report("first", workload.Succeeded)
		expose("next", context.DeadlineExceeded)
	})
}
