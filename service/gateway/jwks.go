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
	"strings"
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
	remarks            string        // on its keys, as they were last logged
	fetching           chan struct{} // closed when the fetch ends; nil: none runs
}

func (s *keySets) retainSources(used map[keySetSource]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.bySource, func(source keySetSource, _ *keySet) bool { return !used[source] })
}

// fetchedKeys returns the keys for a token that names keyID. It waits for a fetch if that key is unknown, or if the set
// is so old that the key may long be withdrawn. Otherwise the set is renewed beside the requests.
func (g *Gateway) fetchedKeys(ctx context.Context, v *jwtVerifier, keyID string) ([]jose.JSONWebKey, error) {
	all := &g.keySets
	all.mu.Lock()
	defer all.mu.Unlock()

	set := all.bySource[v.source]
	if set == nil {
		set = new(keySet)
		if all.bySource == nil {
			all.bySource = map[keySetSource]*keySet{}
		}
		all.bySource[v.source] = set
	}

	isKnown := slices.ContainsFunc(set.keys, func(k jose.JSONWebKey) bool {
		return keyID == "" || k.KeyID == "" || k.KeyID == keyID
	})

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
	keys, remarks, err := g.downloadKeySet(v)
	if err == nil && remarks != "" && remarks != set.remarks { // only the one fetch that runs uses the field
		g.log.Warn("the issuer has faulty keys", "url", v.source.url, "reason", remarks)
	}
	if err != nil && g.ctx.Err() == nil {
		g.log.Warn("fetching keys failed", "url", v.source.url, "error", err)
	}

	g.keySets.mu.Lock()
	defer g.keySets.mu.Unlock()

	set.triedAt, set.err = time.Now(), err
	if err == nil {
		set.keys, set.fetchedAt, set.remarks = keys, set.triedAt, remarks
	}

	close(set.fetching)
	set.fetching = nil
}

func (g *Gateway) downloadKeySet(v *jwtVerifier) (keys []jose.JSONWebKey, remarks string, err error) {
	ctx, cancel := context.WithTimeout(g.ctx, keySetTimeout)
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, v.source.url, nil)
	if err != nil {
		return nil, "", err
	}

	// Redirects are not followed: the keys come from where the configuration says.
	transport := &http.Transport{
		DialContext:       g.dial,
		TLSClientConfig:   &tls.Config{RootCAs: v.rootCAs},
		DisableKeepAlives: true,
	}
	defer transport.CloseIdleConnections() // it also ends a dial

	response, err := transport.RoundTrip(request)
	if err != nil {
		return nil, "", err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return nil, "", fmt.Errorf("status %d", response.StatusCode)
	}

	text, err := io.ReadAll(io.LimitReader(response.Body, keySetMaxBytes))
	if err != nil {
		return nil, "", err
	}

	return parseKeySet(text, false)
}

// maxKeyRemarks bounds what an issuer can put into the log.
const maxKeyRemarks = 8

// parseKeySet returns the keys that can verify a signature, and skips the others (RFC 7517 section 5). remarks says
// what is wrong with which key.
func parseKeySet(text []byte, withSecrets bool) (keys []jose.JSONWebKey, remarks string, err error) {
	var set struct{ Keys []map[string]any }
	if err := json.Unmarshal(text, &set); err != nil && len(set.Keys) == 0 { // a member that is no object is left nil
		return nil, "", fmt.Errorf("not a JSON Web Key Set: %w", err)
	}

	var all []string
	for i, members := range set.Keys {
		remark := func(what string) {
			if id, _ := members["kid"].(string); len(all) < maxKeyRemarks {
				all = append(all, fmt.Sprintf("key %d (kid %.64q) %.200s", i, id, what))
			}
		}

		if !isForVerifying(members) {
			continue
		}

		if padded := trimPadding(members); padded != nil {
			remark(`has "=" at the end of ` + strings.Join(padded, ", ") + ", which RFC 7515 forbids and is ignored")
		}

		var key jose.JSONWebKey
		encoded, _ := json.Marshal(members) // it has been JSON
		if err := key.UnmarshalJSON(encoded); err != nil {
			remark("is skipped: " + err.Error())
		} else if secret, isSecret := key.Key.([]byte); !isSecret {
			keys = append(keys, key.Public())
		} else if !withSecrets {
			remark("is skipped: it is a secret, and published")
		} else if len(secret) < 32 {
			return nil, "", errors.New("a secret must have at least 32 bytes")
		} else {
			keys = append(keys, key)
		}
	}

	if len(keys) == 0 {
		return nil, "", errors.New(strings.Join(append([]string{"the set has no key for signatures"}, all...), "; "))
	}

	return keys, strings.Join(all, "; "), nil
}

// isForVerifying follows RFC 7517 sections 4.2 and 4.3.
func isForVerifying(key map[string]any) bool {
	use, _ := key["use"].(string)
	operations, _ := key["key_ops"].([]any)
	return (use == "" || use == "sig") && (key["key_ops"] == nil || slices.Contains(operations, any("verify")))
}

// trimPadding mends the members of a key that are in base64url, and returns the names of those that needed it.
func trimPadding(key map[string]any) (padded []string) {
	for _, name := range [...]string{"n", "e", "x", "y", "k", "x5t", "x5t#S256"} {
		if value, _ := key[name].(string); strings.HasSuffix(value, "=") {
			key[name], padded = strings.TrimRight(value, "="), append(padded, name)
		}
	}
	return padded
}
