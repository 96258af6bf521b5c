package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

const (
	proxyHosts = 30

	// Each contender has several short turns at each load, so that a disturbance does not hit only one.
	proxyTurns  = 3
	proxyTurn   = 300 * time.Millisecond
	proxyWarmUp = 100 * time.Millisecond // opens the connections to the backends
	latencyTurn = 600 * time.Millisecond
)

// latencyLoad has enough clients that one is free when a request is due.
var latencyLoad = httpLoad{256, smallBody}

// proxyLab has a load generator on one core and proxies on another. Only one proxy at a time has work.
type proxyLab struct {
	generator     *loadGenerator
	generatorCore int
	setup         proxySetup
	proxies       map[string]*proxyProcess
	requests      map[string]int // sent to each
}

func openProxyLab() (*proxyLab, error) {
	generatorCore, proxyCore, err := chooseCores()
	if err != nil {
		return nil, err
	}

	generator, err := newLoadGenerator(proxyHosts)
	if err != nil {
		return nil, err
	}

	return &proxyLab{
		generator:     generator,
		generatorCore: generatorCore,
		setup:         proxySetup{core: proxyCore, hosts: proxyHosts, backends: generator.backends},
		proxies:       map[string]*proxyProcess{},
		requests:      map[string]int{},
	}, nil
}

func (l *proxyLab) close() (err error) {
	l.generator.close()
	for name, p := range l.proxies {
		err = errors.Join(err, prefixError(name, p.close()))
	}
	return err
}

func (l *proxyLab) addProxy(ctx context.Context, name, work string) error {
	p, err := startProxy(ctx, work, l.setup)
	if err == nil {
		l.proxies[name] = p
	}
	return prefixError(name, err)
}

// withClients connects clients to a proxy, warms it up, and calls use on the generator's core.
func (l *proxyLab) withClients(ctx context.Context, name string, load httpLoad, rate float64, use func() error) error {
	addr, sentBefore := l.generator.backends[0], l.generator.sent
	if name != noProxy {
		addr = l.proxies[name].addr
	}
	defer func() { l.requests[name] += l.generator.sent - sentBefore }()

	return prefixError(name, runOnCore(l.generatorCore, func() error {
		if err := l.generator.connectClients(addr, load); err != nil {
			return err
		}
		for _, rate := range slices.Compact([]float64{closedLoop, rate}) {
			if _, err := l.generator.runFor(ctx, rate, proxyWarmUp); err != nil {
				return err
			}
		}
		return use()
	}))
}

// loadRun is a contender with a rate of requests.
type loadRun struct {
	name string
	rate float64
}

// runInTurns gives each run proxyTurns turns, each time beginning with another.
func (l *proxyLab) runInTurns(
	ctx context.Context, runs []loadRun, load httpLoad, length time.Duration,
) (map[loadRun]*phaseResult, error) {
	results := map[loadRun]*phaseResult{}
	for _, run := range runs {
		results[run] = &phaseResult{}
	}

	for turn := range proxyTurns {
		for i := range runs {
			run := runs[(i+turn)%len(runs)]
			if err := l.withClients(ctx, run.name, load, run.rate, func() error {
				result, err := l.generator.runFor(ctx, run.rate, length)
				results[run].add(result)
				return err
			}); err != nil {
				return nil, err
			}
		}
	}

	return results, nil
}

// measureProxies is one round of all contenders that this machine has, each in a new process.
func measureProxies(ctx context.Context) (_ proxyRound, err error) {
	lab, err := openProxyLab()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, lab.close()) }()

	round, runs := proxyRound{}, []loadRun{{noProxy, closedLoop}}
	for _, c := range []struct{ name, work string }{
		{ourGateway, "ours"}, {bareProxy, "bare"}, {caddyProxy, caddyProxy}, {nginxProxy, nginxProxy},
		{haproxyProxy, haproxyProxy},
	} {
		if !isProxyBuilt(c.name) {
			continue
		}
		if err := lab.addProxy(ctx, c.name, c.work); err != nil {
			return nil, err
		}
		runs = append(runs, loadRun{c.name, closedLoop})
	}

	for _, run := range runs {
		round[run.name] = &proxyFigures{perSecond: map[httpLoad]float64{}}
	}

	for _, load := range httpLoads {
		results, err := lab.runInTurns(ctx, runs, load, proxyTurn)
		if err != nil {
			return nil, fmt.Errorf("%v: %w", load, err)
		}
		for run, result := range results {
			round[run.name].perSecond[load] = result.perSecond()
		}
	}

	if round[caddyProxy] != nil {
		if err := lab.measureAddedLatency(ctx, round[ourGateway], round[caddyProxy]); err != nil {
			return nil, err
		}
	}

	time.Sleep(300 * time.Millisecond) // for the logs that are buffered
	for name, p := range lab.proxies {
		peak, err := p.readMemory("VmHWM")
		if err == nil && name != bareProxy {
			err = p.checkAccessLog(lab.requests[name])
		}
		if err != nil {
			return nil, prefixError(name, err)
		}
		round[name].peakMB = peak / 1e6
	}

	return round, nil
}

func (l *proxyLab) measureAddedLatency(ctx context.Context, ours, caddy *proxyFigures) error {
	ourHalf, caddysHalf := ours.perSecond[httpLoads[0]]/2, caddy.perSecond[httpLoads[0]]/2
	results, err := l.runInTurns(ctx, []loadRun{
		{ourGateway, caddysHalf}, {caddyProxy, caddysHalf}, {noProxy, caddysHalf}, {ourGateway, ourHalf},
		{noProxy, ourHalf},
	}, latencyLoad, latencyTurn)
	if err != nil {
		return fmt.Errorf("latency: %w", err)
	}

	added := func(name string, rate float64) float64 {
		return results[loadRun{name, rate}].p99Micros() - results[loadRun{noProxy, rate}].p99Micros()
	}

	ours.addedAtCaddysHalf, ours.addedAtOwnHalf = added(ourGateway, caddysHalf), added(ourGateway, ourHalf)
	caddy.addedAtCaddysHalf = added(caddyProxy, caddysHalf)
	caddy.addedAtOwnHalf = caddy.addedAtCaddysHalf
	return nil
}
