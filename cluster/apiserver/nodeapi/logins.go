package nodeapi

import (
	"crypto/sha256"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratelimit"
	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
)

const (
	// permissionTTL is how long a client may outlast the end of its credential or of its role.
	permissionTTL  = 30 * time.Second
	maxPermissions = 1024
	// familiarFor is how long after its last permission a client is no stranger.
	familiarFor = time.Hour

	// A server answers 100 questions a second for a node, and 32 at a time. Strangers get less than half of that.
	maxReviewRate      = 10 // for each stranger's address, and for each familiar client
	maxStrangerRate    = 40 // for all strangers together
	maxStrangerReviews = 12 // at a time
)

// logins has the servers decide on the clients of the node's port. It is safe for concurrent use.
type logins struct {
	ask               nodelink.AnswerFunc
	askers, strangers ratelimit.Limiter

	mu      sync.Mutex
	granted map[permission]time.Time // when the server was asked
}

// permission has digests, so that no token stays in memory.
type permission struct {
	token, certificate [sha256.Size]byte
	subresource        string
}

func newLogins(ask nodelink.AnswerFunc) *logins {
	return &logins{
		ask:       ask,
		askers:    ratelimit.Limiter{Rate: maxReviewRate, Requests: -1},
		strangers: ratelimit.Limiter{Rate: maxStrangerRate, Requests: maxStrangerReviews},
		granted:   map[permission]time.Time{},
	}
}

// review returns the status 200 if the request may be served. Refusals are not remembered, so a new role holds at once.
func (l *logins) review(r *http.Request, subresource string) nodelink.Answer {
	review := &nodelink.Review{Token: authn.BearerToken(r.Header), Subresource: subresource}
	if len(r.TLS.PeerCertificates) > 0 {
		review.Certificate = r.TLS.PeerCertificates[0].Raw
	}
	if review.Token == "" && review.Certificate == nil {
		return nodelink.Refuse(http.StatusUnauthorized, "Unauthorized")
	}

	wanted := permission{sha256.Sum256([]byte(review.Token)), sha256.Sum256(review.Certificate), subresource}
	age, isFamiliar := l.findAge(wanted)
	if isFamiliar && age < permissionTTL {
		return nodelink.Answer{Code: http.StatusOK}
	}

	done, err := l.admit(r, wanted, isFamiliar)
	if err != nil {
		return nodelink.Refuse(http.StatusTooManyRequests, "too many logins")
	}
	defer done()

	asked := time.Now()
	a := l.ask(r.Context(), nodelink.Question{Review: review})
	switch a.Code {
	case http.StatusOK:
		l.remember(wanted, asked)
	case http.StatusUnauthorized, http.StatusForbidden:
		l.forget(wanted)
	}

	return a
}

// admit counts a familiar client by its credential. It shares its address with other pods: with those of its node by
// masquerading, and with all of them in IPv6.
func (l *logins) admit(r *http.Request, p permission, isFamiliar bool) (done func(), _ error) {
	if isFamiliar {
		return l.askers.Admit(string(p.token[:])+string(p.certificate[:]), false)
	}

	done, err := l.askers.Admit(ratelimit.Origin(r), false)
	if err != nil {
		return nil, err
	}
	done() // it limits only the rate

	return l.strangers.Admit("", false)
}

func (l *logins) findAge(p permission) (age time.Duration, isFamiliar bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	asked, found := l.granted[p]
	age = time.Since(asked)
	return age, found && age < familiarFor
}

func (l *logins) forget(p permission) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.granted, p)
}

func (l *logins) remember(p permission, asked time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.granted) >= maxPermissions {
		maps.DeleteFunc(l.granted, func(_ permission, at time.Time) bool { return time.Since(at) >= permissionTTL })
	}
	if _, found := l.granted[p]; found || len(l.granted) < maxPermissions {
		l.granted[p] = asked
	}
}
