package uplink

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/control/suspicion"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/link"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
)

// suspects are those of the worker's server, and that server itself while its machine is silent: no other node can
// tell the worker then.
type suspects struct {
	detector *suspicion.Detector

	mu      sync.Mutex
	source  *connection // the last that has brought a notice
	notice  workerapi.Notice
	staleAt time.Time // zero while source is open
}

// WatchSuspects calls Config.SetSuspects until ctx ends. It is called once.
func (u *Uplink) WatchSuspects(ctx context.Context) { u.suspects.detector.Run(ctx) }

func (u *Uplink) newDetector() *suspicion.Detector {
	return suspicion.NewDetector(suspicion.Config{
		Network: u.cfg.Network,
		Timeout: u.timings.Probe,
		Doubt:   u.suspects.doubtServer,
		Slack:   u.suspects.slack,
		Publish: u.cfg.SetSuspects,
	})
}

func (u *Uplink) newPings(c *connection) *link.Pings {
	return &link.Pings{
		After:   func() time.Duration { return u.timings.PingAfter(c.pingsOften.Load()) + u.suspects.slack() },
		Timeout: u.timings.Probe,
		Silent:  func() { u.suspects.detector.Check(c.Server) },
	}
}

// takeNotice makes c the source. A server of v0.5.0 sends no notice.
func (s *suspects) takeNotice(c *connection, data []byte) {
	var notice workerapi.Notice
	if json.Unmarshal(data, &notice) != nil {
		return // it is only a hint
	}
	c.pingsOften.Store(notice.PingOften)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.source, s.notice, s.staleAt = c, notice, time.Time{}
	s.detector.Report("", notice.Suspects, 0)
}

// keepFor bounds what was learnt from a connection that has ended. Dropping it at once would send traffic to a dead
// machine again until the next server's notice.
func (s *suspects) keepFor(c *connection, lifetime time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.source == c {
		s.staleAt = time.Now().Add(lifetime)
		s.detector.Report("", s.notice.Suspects, lifetime)
	}
}

// slack outlasts the connection that has brought it, since the retries need it most.
func (s *suspects) slack() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.notice.Slack
}

func (s *suspects) doubtServer(node string) (addr string, _ suspicion.Doubt) {
	s.mu.Lock()
	defer s.mu.Unlock()

	isStale := !s.staleAt.IsZero() && time.Now().After(s.staleAt)
	if s.source == nil || s.source.Server != node || isStale || !s.source.IsSilent() {
		return "", suspicion.NoDoubt
	}
	return s.source.addr, suspicion.MayBeSlow
}
