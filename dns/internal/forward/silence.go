package forward

import (
	"bytes"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	mdns "github.com/miekg/dns"
)

// healthCheckInterval is the longest pause between the health checks of an upstream that replies to none.
const healthCheckInterval = time.Second

// rootKey asks for the name servers of the root, which no broken domain affects.
var rootKey = (&Question{Name: []byte{0}, Type: mdns.TypeNS, Class: mdns.ClassINET}).appendKey(nil)

// silence is what OrderListed knows of an upstream since its last reply. Any reply resets it, even an error.
type silence struct {
	repliedAt time.Duration

	firstName     []byte // nil: no new question is late
	firstNameAt   time.Duration
	hasSecondName bool
	secondNameAt  time.Duration
	isInterrupted bool          // by a closed port, after which the names count only if the silence goes on
	nextCheck     time.Duration // when a health check is due

	confirmedUntil time.Duration // when the last evidence of the silence is too old for a skip
	wantedAt       time.Duration // when a flight last came to the upstream in its order
	nextProbe      time.Duration // when a flight tries the upstream even though it is skipped
}

// nameOf returns key without type, class and flags.
func nameOf(key []byte) []byte { return key[:len(key)-5] }

// noteQuestion records that the question of key, first sent at the given time, has no reply. Retries prove nothing new,
// and neither do other types of the same name.
func (s *silence) noteQuestion(key []byte, sent time.Duration) {
	name := nameOf(key)
	switch {
	case s.firstName == nil:
		s.firstName, s.firstNameAt = name, sent
	case !bytes.Equal(name, s.firstName) && (!s.hasSecondName || sent < s.secondNameAt):
		s.hasSecondName, s.secondNameAt = true, sent
	}
}

// confirm records that the upstream did not serve x. That says nothing about the time since x was sent.
func (s *silence) confirm(x *exchange) {
	s.confirmedUntil = max(s.confirmedUntil, x.sent+maxEvidenceAge)
}

// noteSilence records the tries of fl's turn that have had no reply for the short wait. Only those are evidence of
// silence.
func (fl *flight) noteSilence(now time.Duration) {
	isFirst := true
	for _, x := range fl.tries {
		if x.to != fl.turn.upstream {
			continue
		}

		s := &x.to.silence
		if !x.done && x.sent >= s.repliedAt && now >= x.sent+fl.turn.least {
			if s.isInterrupted && now >= s.confirmedUntil { // this is another outage
				*s = silence{repliedAt: s.repliedAt, wantedAt: s.wantedAt}
			}

			s.isInterrupted = false
			s.confirm(x)
			if isFirst {
				s.noteQuestion(fl.key, x.sent)
			}
		}
		isFirst = false
	}
}

// noteClosedPort records that x was rejected without a wait. That keeps a skip and starts none. It cannot end the
// silence, because hosts limit their ICMP errors: under load, a closed port is silent for most queries.
func (f *Forwarder) noteClosedPort(x *exchange, now time.Duration) {
	switch {
	case f.isSkipped(x.flight, x.to, now):
		x.to.silence.confirm(x)
	case !f.isDown(x.flight, x.to, now):
		x.to.silence.isInterrupted = true
	}
}

// since returns when the silence began to count for the question of key, if it has. One name may be broken, so it
// counts only for itself. A second one counts for all.
func (s *silence) since(key []byte) (time.Duration, bool) {
	if s.isInterrupted {
		return 0, false
	}
	if bytes.Equal(nameOf(key), s.firstName) {
		return s.firstNameAt, true
	}
	return s.secondNameAt, s.hasSecondName
}

// checkHealth sends questions that a live upstream replies to, if the one whose turn fl waits for is late. Clients'
// names cannot tell a dead upstream from a broken domain, however many they are. Only flights cause health checks, so
// an idle forwarder sends none.
func (f *Forwarder) checkHealth(fl *flight, now time.Duration) []*exchange {
	u := fl.turn.upstream
	if u == nil || len(f.upstreams) == 1 { // there is no order to keep
		return nil
	}

	s := &u.silence
	if s.firstName == nil || now < s.nextCheck {
		return nil
	}
	if f.isSkipped(fl, u, now) { // steady queries are its probes
		return nil
	}
	s.nextCheck = now + retry.Jitter(healthCheckInterval)

	// Some upstreams drop all but their own names. So silence about the root does not count as a second name, and the
	// upstream is also asked what it has answered before.
	send := []*exchange{f.startHealthCheck(rootKey, u, now)}
	if u.lastAnswered != nil {
		s.noteQuestion(u.lastAnswered, now)
		send = append(send, f.startHealthCheck(u.lastAnswered, u, now))
	}

	return send
}

// startHealthCheck asks u the question of key. As a flight that only lingers, it is neither repeated nor cached.
func (f *Forwarder) startHealthCheck(key []byte, u *upstream, now time.Duration) *exchange {
	check := &flight{key: key, start: now, index: -1, state: flightAnswered, isHealthCheck: true}
	check.useTCP = f.cfg.onlyTCP() || f.options.useTCP
	f.running++

	f.startExchange(check, u, now)
	f.timeline.scheduleFlight(check, now+f.turnLength())
	return check.tries[0]
}
