package forward

import (
	"fmt"
	"math/rand/v2"
	"time"

	mdns "github.com/miekg/dns"
)

// loopMemory is how long the result of a probe for a loop holds.
const loopMemory = 10 * time.Second

// loopProbe is a query for a random name below that of a suspect flight, so that it takes the same route. No client
// knows the name, so if it arrives as a query, the upstream leads back here.
type loopProbe struct {
	suspect *flight
	to      *upstream
}

// firstLabel returns the first label of a key's name, with its length.
func firstLabel(key []byte) []byte { return key[:min(1+int(key[0]), len(key))] }

// probeForLoops starts probes if fl looks like a loop: it is late, and was joined by a query that may be its own.
func (f *Forwarder) probeForLoops(fl *flight, now time.Duration) (send []*exchange) {
	if fl.loopProbed || len(fl.waiters) < 2 || now < fl.start+retryDelay {
		return nil
	}

	fl.loopProbed = true
	for _, u := range f.upstreams {
		if fl.unansweredTries(u) == 0 || now < u.nextLoopProbe && now >= u.loopsUntil {
			continue
		}

		key := append(fmt.Appendf(nil, "\x10%016x", rand.Uint64()), fl.key...)
		if len(key) > maxKey {
			break
		}

		u.nextLoopProbe = now + loopMemory
		f.loopProbes[string(firstLabel(key))] = loopProbe{fl, u}

		// As a flight that only lingers, it is neither repeated nor cached.
		probe := &flight{key: key, start: now, index: -1, useTCP: f.cfg.onlyTCP(), state: flightAnswered}
		f.running++
		send = append(send, f.startExchange(probe, u, now).send...)
		f.timeline.scheduleFlight(probe, now+staleDelay)
	}

	return send
}

// breakLoop fails the suspect's tries at the upstream that sent p back. Other names still go there, because a loop may
// concern only one domain.
func (f *Forwarder) breakLoop(p loopProbe) {
	f.mu.Lock()
	now, fl := f.sinceStart(), p.suspect
	known := now < p.to.loopsUntil

	p.to.loopsUntil = now + loopMemory
	var e effects
	if fl.state == flightOpen {
		for _, x := range fl.tries {
			if x.to == p.to {
				x.declined = true
				f.closeExchange(x)
			}
		}
		fl.endTurnOf(p.to)
		fl.rcode = rcodeServFail
		e = f.failOver(fl, now)
	}
	f.mu.Unlock()

	if !known {
		name, _, _ := mdns.UnpackDomainName(fl.key, 0)
		f.cfg.Logger.Error("dns: forwarding loop: the upstream sends queries back to this server",
			"upstream", p.to.addr, "name", name)
	}

	f.runEffects(e)
}
