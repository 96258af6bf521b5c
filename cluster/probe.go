package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// ProbeTCP is a Config.Probe: each TCP port of the pod accepts a connection, or was opened with [Running.Listen]. A pod without
// such ports passes.
func ProbeTCP(ctx context.Context, r Running) error {
	for i, port := range r.Ports {
		if cmp.Or(port.Protocol, clusterparts.TCP) != clusterparts.TCP {
			continue
		}
		if err := r.checkPortOpen(ctx, i); err != nil {
			return err
		}
	}
	return nil
}

// ProbeHTTP returns a Config.Probe: a GET of path on the pod's first TCP port has a status from 200 to 399. A pod without such a
// port passes.
func ProbeHTTP(path string) func(context.Context, Running) error {
	return func(ctx context.Context, r Running) error {
		if !r.Addr("").IsValid() {
			return nil
		}
		return r.checkHTTP(ctx, &workload.Probe{HTTP: path})
	}
}

// dialForProbe connects as the node, which policy always lets through to its own pods.
func (r Running) dialForProbe(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	var network clusterparts.Network = clusterparts.SystemNetwork{}
	if r.run != nil {
		network = r.run.node.cfg.PodNetwork.Network
	}
	return network.DialContext(ctx, "tcp", addr.String())
}

func (r Running) checkPortOpen(ctx context.Context, i int) error {
	if r.run != nil {
		r.run.mu.Lock() // held across the call, so that the pod cannot begin to listen and take the probe for a client
		defer r.run.mu.Unlock()
		if r.run.listening[i] {
			return nil
		}
	}
	return r.checkTCP(ctx, r.addrOfPort(i))
}

func (r Running) checkTCP(ctx context.Context, addr netip.AddrPort) error {
	c, err := r.dialForProbe(ctx, addr)
	if err == nil {
		c.Close()
	}
	return err
}

// probeAddr also takes the number of a port that the pod has not declared.
func (r Running) probeAddr(port string) netip.AddrPort {
	if addr := r.Addr(port); addr.IsValid() || len(r.Status.Addrs) == 0 {
		return addr
	}
	number, _ := strconv.ParseUint(port, 10, 16) // the pod has been validated
	return netip.AddrPortFrom(r.Status.Addrs[0], uint16(number))
}

func (r Running) checkHTTP(ctx context.Context, p *workload.Probe) error {
	addr, scheme := r.probeAddr(p.Port), "http://"
	if p.HTTPS {
		scheme = "https://"
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+addr.String()+p.HTTP, nil)
	if err != nil {
		return err
	}
	request.Header.Set("User-Agent", "clusterparts-probe")
	for name, value := range p.Headers {
		request.Header.Set(name, value)
	}
	request.Host = cmp.Or(request.Header.Get("Host"), request.Host)
	transport := &http.Transport{ // not a client, which would follow a redirect away from the pod
		DialContext:       func(context.Context, string, string) (net.Conn, error) { return r.dialForProbe(ctx, addr) },
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true}, // as in Kubernetes: pods have no certificates for their addresses
		DisableKeepAlives: true,
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	_, _ = io.CopyN(io.Discard, response.Body, 10<<10) // so that the server sees no reset
	if response.StatusCode < 200 || response.StatusCode > 399 {
		return fmt.Errorf("GET %s: %s", p.HTTP, response.Status)
	}
	return nil
}

// checkOnce runs a probe's check.
func (r Running) checkOnce(ctx context.Context, p *workload.Probe) error {
	r.run.mu.Lock()
	held := r.run.starting
	r.run.mu.Unlock()
	if held && !r.run.awaitStart(ctx) {
		return ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(p.Timeout, time.Second))
	defer cancel()
	switch {
	case p.TCP:
		return r.checkTCP(ctx, r.probeAddr(p.Port))
	case p.HTTP != "":
		return r.checkHTTP(ctx, p)
	case len(p.Command) == 0:
		return retry.CatchPanic(func() error { return r.run.node.cfg.Probe(ctx, r) })
	}
	if !r.run.awaitStart(ctx) {
		return errors.New("a probe's Command needs cluster.Processes, and a process that has started")
	}
	r.run.mu.Lock()
	exec := r.run.execProbe
	r.run.mu.Unlock()
	return exec(ctx, p.Command)
}

func (r *podRun) awaitStart(ctx context.Context) bool {
	select {
	case <-r.started:
		return true
	case <-ctx.Done():
		return false
	}
}

// prober runs the probes of one run.
type prober struct {
	worker  *podWorker
	r       Running
	began   time.Time
	serving bool // the pod has run through a restart of the node's program, so it needs no time to start
}

// probePod starts the probes. The error of a startup or liveness probe that fails goes to unhealthy.
func (w *podWorker) probePod(ctx context.Context, wg *sync.WaitGroup, r Running, unhealthy chan<- error) {
	p, readiness := &prober{worker: w, r: r, began: time.Now()}, cmp.Or(r.Readiness, &workload.Probe{})
	wg.Go(func() { // a pod that is ready at once saves this write
		if r.Status.Phase != workload.Running && retry.Sleep(ctx, time.Second) {
			w.changeStatus(func(s *workload.PodStatus) { s.Phase = workload.Running })
		}
	})
	wg.Go(func() {
		if r.Resumed && r.Status.Ready { // Run may have found it again, or started it anew
			err := r.checkOnce(ctx, readiness)
			if err == nil && r.Liveness != nil {
				err = r.checkOnce(ctx, r.Liveness)
			}
			if ctx.Err() != nil {
				return
			}
			p.serving = err == nil
			p.reportReadiness(p.serving, err, 0)
		}
		if r.Startup != nil && !p.serving {
			if err := p.awaitStartup(ctx); err != nil {
				if ctx.Err() == nil {
					unhealthy <- fmt.Errorf("its startup probe failed: %w", err)
				}
				return
			}
		}
		if r.Liveness != nil {
			wg.Go(func() {
				if err := p.awaitDeath(ctx); ctx.Err() == nil {
					unhealthy <- fmt.Errorf("its liveness probe failed: %w", err)
				}
			})
		}
		p.followReadiness(ctx, readiness)
	})
}

func probePeriod(p *workload.Probe) time.Duration { return cmp.Or(p.Period, 10*time.Second) }

func probeFailures(p *workload.Probe) int { return cmp.Or(p.Failures, 3) }

func (p *prober) awaitDelay(ctx context.Context, probe *workload.Probe) bool {
	return ctx.Err() == nil && (p.serving || retry.Sleep(ctx, probe.Delay-time.Since(p.began)))
}

// pauseWhileStarting waits for an eighth of the time since from, so that a pod is found ready little later than it is.
func (p *prober) pauseWhileStarting(ctx context.Context, probe *workload.Probe, from time.Time) bool {
	timer := time.NewTimer(min(max(time.Since(from)/8, time.Millisecond), probePeriod(probe)))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-p.r.run.listens:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// awaitStartup allows as much time as Failures checks would take, one per Period.
func (p *prober) awaitStartup(ctx context.Context) error {
	probe := p.r.Startup
	if !p.awaitDelay(ctx, probe) {
		return ctx.Err()
	}
	for from := time.Now(); ; {
		err := p.r.checkOnce(ctx, probe)
		if err == nil || time.Since(from)/probePeriod(probe) >= time.Duration(probeFailures(probe)) || !p.pauseWhileStarting(ctx, probe, from) {
			return err
		}
	}
}

func (p *prober) awaitDeath(ctx context.Context) (err error) {
	probe := p.r.Liveness
	// Without a Delay the first check comes after one period, for the process has only just been started.
	if !p.awaitDelay(ctx, probe) || probe.Delay == 0 && !retry.Sleep(ctx, probePeriod(probe)) {
		return nil
	}
	for failures := 0; ; {
		if err = p.r.checkOnce(ctx, probe); err == nil {
			failures = 0
		} else if failures++; failures >= probeFailures(probe) {
			return err
		}
		if !retry.Sleep(ctx, probePeriod(probe)) {
			return nil
		}
	}
}

func (p *prober) followReadiness(ctx context.Context, probe *workload.Probe) {
	if !p.awaitDelay(ctx, probe) {
		return
	}
	from, ready, passed := time.Now(), p.serving, p.serving
	for streak := 0; ; { // of results that contradict ready
		err := p.r.checkOnce(ctx, probe)
		if ctx.Err() != nil {
			return
		}
		needed := cmp.Or(probe.Successes, 1)
		if ready {
			needed = probeFailures(probe)
		}
		if streak++; ready == (err == nil) {
			streak = 0
		} else if streak >= needed {
			ready, streak = !ready, 0
		}
		passed = passed || err == nil
		p.reportReadiness(ready, err, time.Since(from))
		if passed && !retry.Sleep(ctx, probePeriod(probe)) || !passed && !p.pauseWhileStarting(ctx, probe, from) {
			return
		}
	}
}

// reportReadiness gives the reason only once, and only when the pod has had a moment to start: each message is a write.
func (p *prober) reportReadiness(ready bool, err error, waited time.Duration) {
	p.worker.changeStatus(func(s *workload.PodStatus) {
		switch {
		case ready && !s.Ready:
			s.Phase, s.ReadySince, s.Message = workload.Running, time.Now().UTC(), ""
		case !ready && err != nil && (s.Ready || s.Message == "" && waited >= time.Second):
			s.Message = shortenMessage("it is not ready: " + err.Error())
		}
		s.Ready = ready
	})
}
