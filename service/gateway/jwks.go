package gateway

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"
)

const (
	keySetMaxAge   = 5 * time.Minute
	keySetInterval = 10 * time.Second // between fetches, so that made-up tokens cannot flood the issuer
	keySetTimeout  = 5 * time.Second
	keySetMaxBytes = 1 << 20
)

type keySetSource struct{ url, rootCAs string }

// keySets is the JSON Web Key Sets that have been fetched. They last from one Routes to the next.
type keySets struct {
	mu       sync.Mutex
	bySource map[keySetSource]*keySet
}

// keySet is guarded by keySets.mu.
type keySet struct {
	keys               []jose.JSONWebKey
	fetchedAt, triedAt time.Time
	err                error         // of the last fetch
	fetching           chan struct{} // closed when the fetch ends; nil: none runs
}

func (s *keySets) retainSources(used map[keySetSource]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.bySource, func(source keySetSource, _ *keySet) bool { return !used[source] })
}

// fetchedKeys returns the keys for a token that names keyID. It waits for a fetch if that key is unknown, or if the set is so old
// that the key may long be withdrawn. Otherwise the set is renewed beside the requests.
func (g *Gateway) fetchedKeys(ctx context.Context, v *jwtVerifier, keyID string) ([]jose.JSONWebKey, error) {
	all := &g.keySets
	all.mu.Lock()
	defer all.mu.Unlock()
	set := all.bySource[v.source]
	if set == nil {
		if set = new(keySet); all.bySource == nil {
			all.bySource = map[keySetSource]*keySet{}
		}
		all.bySource[v.source] = set
	}
	isKnown := slices.ContainsFunc(set.keys, func(k jose.JSONWebKey) bool { return keyID == "" || k.KeyID == "" || k.KeyID == keyID })
	age := time.Since(set.fetchedAt)
	if (!isKnown || age >= keySetMaxAge) && set.fetching == nil && time.Since(set.triedAt) >= keySetInterval {
		set.fetching = make(chan struct{})
		g.work.Go(func() { g.renewKeySet(set, v) })
	}
	if fetching := set.fetching; fetching != nil && (!isKnown || age >= 2*keySetMaxAge && set.err == nil) {
		all.mu.Unlock()
		select {
		case <-fetching:
		case <-ctx.Done():
		}
		all.mu.Lock()
	}
	if set.keys == nil {
		return nil, errors.Join(set.err, ctx.Err())
	}
	return set.keys, nil
}

func (g *Gateway) renewKeySet(set *keySet, v *jwtVerifier) {
	keys, err := g.downloadKeySet(v)
	if err != nil && g.ctx.Err() == nil {
		g.log.Warn("fetching keys failed", "url", v.source.url, "error", err)
	}
	g.keySets.mu.Lock()
	defer g.keySets.mu.Unlock()
	if set.triedAt, set.err = time.Now(), err; err == nil {
		set.keys, set.fetchedAt = keys, set.triedAt
	}
	close(set.fetching)
	set.fetching = nil
}

func (g *Gateway) downloadKeySet(v *jwtVerifier) ([]jose.JSONWebKey, error) {
	ctx, cancel := context.WithTimeout(g.ctx, keySetTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, v.source.url, nil)
	if err != nil {
		return nil, err
	}
	// Redirects are not followed: the keys come from where the configuration says.
	transport := &http.Transport{DialContext: g.network.DialContext, TLSClientConfig: &tls.Config{RootCAs: v.rootCAs}, DisableKeepAlives: true}
	defer transport.CloseIdleConnections() // it also ends a dial
	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("status %d", response.StatusCode)
	}
	text, err := io.ReadAll(io.LimitReader(response.Body, keySetMaxBytes))
	if err != nil {
		return nil, err
	}
	return parseKeySet(text, false)
}

// parseKeySet returns the keys that can verify a signature, and skips the others (RFC 7517 section 5).
func parseKeySet(text []byte, withSecrets bool) (keys []jose.JSONWebKey, err error) {
	var set struct{ Keys []json.RawMessage }
	if err := json.Unmarshal(text, &set); err != nil {
		return nil, fmt.Errorf("not a JSON Web Key Set: %w", err)
	}
	for _, member := range set.Keys {
		var key jose.JSONWebKey
		if key.UnmarshalJSON(member) != nil || key.Use != "" && key.Use != "sig" {
			continue
		}
		if secret, isSecret := key.Key.([]byte); !isSecret {
			keys = append(keys, key.Public())
		} else if withSecrets && len(secret) < 32 {
			return nil, errors.New("a secret must have at least 32 bytes")
		} else if withSecrets {
			keys = append(keys, key)
		}
	}
	if len(keys) == 0 {
		return nil, errors.New("the set has no key for signatures")
	}
	return keys, nil
}
