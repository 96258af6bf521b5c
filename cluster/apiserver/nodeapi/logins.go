package nodeapi

import (
	"crypto/sha256"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/nodelink"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratelimit"
)

const (
	// permissionTTL is how long a client may outlast the end of its credential or of its role.
	permissionTTL  = 30 * time.Second
	maxPermissions = 1024
	// maxReviewRate, for each client's address, keeps a stranger from using up what the servers do for this node.
	maxReviewRate = 10
)

// logins has the servers decide on the clients of the node's port. It is safe for concurrent use.
type logins struct {
	ask    nodelink.AnswerFunc
	askers ratelimit.Limiter

	mu      sync.Mutex
	granted map[permission]time.Time // when the server was asked
}

// permission has digests, so that no token stays in memory.
type permission struct {
	token, certificate [sha256.Size]byte
	subresource        string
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
	if l.isGranted(wanted) {
		return nodelink.Answer{Code: http.StatusOK}
	}

	done, err := l.askers.Admit(ratelimit.Origin(r), false)
	if err != nil {
		return nodelink.Refuse(http.StatusTooManyRequests, "too many logins from this address")
	}
	defer done()

	asked := time.Now()
	a := l.ask(r.Context(), nodelink.Question{Review: review})
	if a.Code == http.StatusOK {
		l.remember(wanted, asked)
	}

	return a
}

func (l *logins) isGranted(p permission) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	asked, found := l.granted[p]
	return found && time.Since(asked) < permissionTTL
}

func (l *logins) remember(p permission, asked time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	maps.DeleteFunc(l.granted, func(_ permission, asked time.Time) bool { return time.Since(asked) >= permissionTTL })
	if l.granted == nil {
		l.granted = map[permission]time.Time{}
	}
	if len(l.granted) < maxPermissions {
		l.granted[p] = asked
	}
}
