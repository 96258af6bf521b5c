package forward

import (
	"bytes"
	"time"

	mdns "github.com/miekg/dns"
)

// healthCheckInterval is the time between the health checks of an upstream that replies to none.
const healthCheckInterval = time.Second

// rootKey asks for the name servers of the root, which no broken domain affects.
var rootKey = (&Question{Name: []byte{0}, Type: mdns.TypeNS, Class: mdns.ClassINET}).appendKey(nil)

// silence is what OrderListed knows of an upstream since its last reply. Any reply resets it, even an error.
type silence struct {
	firstName     []byte // nil: no new question was sent
	firstNameAt   time.Duration
	hasSecondName bool
	secondNameAt  time.Duration
	nextCheck     time.Duration // when a health check is due

	wantedAt   time.Duration // when a flight last came to the upstream in its order
	nextProbe  time.Duration // when a flight tries the upstream even though it is skipped
	graceUntil time.Duration // until then all flights do, because a quiet period has ended
}

// nameOf returns key without type, class and flags.
func nameOf(key []byte) []byte { return key[:len(key)-5] }

// noteQuestion records that the question of key is being sent for the first time. Retries prove nothing new, and
// neither do other types of the same name.
func (s *silence) noteQuestion(key []byte, now time.Duration) {
	name := nameOf(key)
	switch {
	case s.firstName == nil:
		s.firstName, s.firstNameAt, s.nextCheck = name, now, now+retryDelay
	case !s.hasSecondName && !bytes.Equal(name, s.firstName):
		s.hasSecondName, s.secondNameAt = true, now
	}
}

// since returns when the silence began to count for the question of key, if it has. One name may be broken, so it
// counts only for itself. A second one counts for all.
func (s *silence) since(key []byte) (time.Duration, bool) {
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
	if f.isSkipped(fl, u, now) && now >= s.graceUntil { // steady queries are its probes
		return nil
	}
	s.nextCheck = now + healthCheckInterval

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
