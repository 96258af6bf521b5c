package rpc

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

// maxFailuresNamed keeps a description short enough for a line of the log.
const maxFailuresNamed = 4

// connFailure is why the last connection to or from a peer failed.
type connFailure struct {
	reason  string
	refusal bool // by either node, rather than by the network
	at      time.Time
}

// recordConnOutcome remembers why a connection failed, or forgets that if err is nil.
func (e *Endpoint) recordConnOutcome(peer string, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()

	delete(e.failures, peer)
	if err == nil {
		return
	}
	if len(e.failures) >= maxRefusalRecords {
		clear(e.failures)
	}

	var refused *RefusedError
	f := connFailure{err.Error(), errors.As(err, &refused) || errors.Is(err, ErrCertificate), time.Now()}

	if op, ok := errors.AsType[*net.OpError](err); ok && !f.refusal {
		f.reason = op.Err.Error() // without the local port, which differs each time
	}

	e.failures[peer] = f
}

// DescribeFailures says which connections have failed lately and why, refusals first. It returns "" if none has.
func (e *Endpoint) DescribeFailures() string {
	var refusals, others []string
	e.mu.Lock()
	for peer, f := range e.failures {
		switch text := "no connection " + peer + ": " + f.reason; {
		case time.Since(f.at) > 10*e.cfg.Timeout:
			delete(e.failures, peer)
		case f.refusal:
			refusals = append(refusals, text)
		default:
			others = append(others, text)
		}
	}
	e.mu.Unlock()

	slices.Sort(refusals)
	slices.Sort(others)

	all := slices.Concat(refusals, others)
	if more := len(all) - maxFailuresNamed; more > 0 {
		all = append(all[:maxFailuresNamed], fmt.Sprintf("and %d more", more))
	}

	return strings.Join(all, "; ")
}

// HasFailedSince reports whether the last connection to an address has failed, and later than a time.
func (e *Endpoint) HasFailedSince(addr string, since time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.failures["to "+addr].at.After(since)
}
