package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// runDebug runs one of Pod.Debug as a group of its own, unless it has had its run. It is killed when the pod's run ends
// or detaches.
func (s *runSupervisor) runDebug(spec workload.Container) {
	begun := s.currentStatus().Debug
	i := slices.IndexFunc(begun, func(c workload.ContainerStatus) bool { return c.Name == spec.Name })
	if i >= 0 && begun[i].Exit != nil {
		return
	}

	for wait := (retry.Backoff{First: headStart, Max: time.Minute}); s.current.ContainerRunner() == nil; {
		if time.Since(s.current.Since()) > imageHeadStart {
			s.reportDebug(workload.ContainerStatus{
				Name:    spec.Name,
				Reason:  "CreateContainerError",
				Message: "the pod's runner runs no further containers",
			})
		}
		if !retry.Sleep(s.ctx, wait.Next()) {
			return
		}
	}

	g := &group{
		reconciler: s.reconciler,
		r:          *s.current.Running(),
		outer:      s.current,
		run:        s.current.ContainerRunner(),
		isDebug:    true,
	}

	g.r.Restart, g.r.Kill, g.cause = workload.Never, s.ctx.Done(), func() error { return context.Canceled }
	c := newContainer(g, spec, false, containerRecord{Live: i >= 0 && begun[i].Running})
	g.containers = []*container{c}

	s.mu.Lock()
	if s.debug == nil {
		s.debug = map[string]*group{}
	}
	s.debug[spec.Name] = g
	s.mu.Unlock()

	c.begin()
	await(s.ctx, c.ended)
	c.stopAndWait(context.Canceled)

	g.update(func() {
		c.record.Exit = cmp.Or(c.record.Exit, &workload.Exit{
			Code:    137,
			Message: "it was killed at the end of the pod's run",
			Time:    now(),
		})
	})

	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.debug, spec.Name)
}

func (rc *reconciler) reportDebug(status workload.ContainerStatus) {
	status.Ready = false
	rc.changeStatus(func(s *workload.PodStatus) {
		s.Debug = slices.Clone(s.Debug) // reports share it
		i := slices.IndexFunc(s.Debug, func(c workload.ContainerStatus) bool { return c.Name == status.Name })
		if i >= 0 {
			s.Debug[i] = status
		} else {
			s.Debug = append(s.Debug, status)
		}
	})
}
