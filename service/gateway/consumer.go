package gateway

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"runtime"
	"slices"
	"strings"
	"sync"
)

// Consumer is a known client of an API. A consumer is recognized by any of its credentials that a route's [Auth]
// accepts.
type Consumer struct {
	// Name is required and unique. Name is also the user name for basic authentication, and the value of a JWT's
	// consumer claim.
	Name string

	// APIKeys are the keys themselves, or "sha256:" and their hash in hex. Several keys allow a key to be replaced
	// without a gap.
	APIKeys []string

	// PasswordHash is as htpasswd prints it: bcrypt (-B), or one of the weaker "$apr1$", "$1$" and "{SHA}".
	PasswordHash string

	// CertificateNames are common names, DNS names, URIs and email addresses, of which a client certificate must have
	// one. Any CA in the ClientCAs of the route's listeners can vouch for these names.
	CertificateNames []string

	Scopes []string // what these credentials allow; a JWT has its own

	// RateLimits and Quotas count the consumer's requests on all routes with Auth together. Leave their field By empty.
	RateLimits []RateLimit
	Quotas     []Quota
}

type consumer struct {
	name         string
	passwordHash string
	scopes       []string
	limits       []limit
}

type consumerIndex struct {
	byName, byCertificate map[string]*consumer
	// Hashed, so that the time of a lookup says nothing of the keys.
	byKey map[[sha256.Size]byte]*consumer
	// Checked for unknown users, so that they take as long as known ones.
	decoyHash string
}

func (c *compiler) compileConsumers(specs []Consumer) {
	c.routes.consumers = consumerIndex{
		byName: map[string]*consumer{}, byCertificate: map[string]*consumer{}, byKey: map[[sha256.Size]byte]*consumer{},
	}
	for i := range specs {
		c.compileConsumer(i, &specs[i])
	}
}

func (c *compiler) compileConsumer(i int, spec *Consumer) {
	defer c.prefixFaults(len(c.Faults), "Consumers", i)
	index := &c.routes.consumers
	who := &consumer{name: spec.Name, passwordHash: spec.PasswordHash, scopes: slices.Clone(spec.Scopes)}
	if !isConsumerName(spec.Name) || index.byName[spec.Name] != nil {
		c.Add("Name", "is required, and must be unique and without control characters or spaces around it")
	}

	index.byName[spec.Name] = who
	for i, key := range spec.APIKeys {
		if hash, ok := hashOfAPIKey(key); !ok {
			c.Add(element("APIKeys", i), `must be a key without spaces around it, or "sha256:" and 64 hex digits`)
		} else if other := index.byKey[hash]; other != nil {
			c.Addf(element("APIKeys", i), "is also a key of %q", other.name)
		} else {
			index.byKey[hash] = who
		}
	}

	for i, name := range spec.CertificateNames {
		if name == "" || index.byCertificate[name] != nil {
			c.Add(element("CertificateNames", i), "must not be empty, nor given twice")
		}
		index.byCertificate[name] = who
	}

	if spec.PasswordHash != "" {
		if !isPasswordHash(spec.PasswordHash) || strings.Contains(spec.Name, ":") {
			c.Add("PasswordHash", "must be "+hashFormats+`, of a consumer without ":" in its name`)
		}
		index.decoyHash = spec.PasswordHash
	}

	who.limits = c.compileLimits(limitOwner{name: "consumer " + spec.Name, isConsumer: true}, spec.RateLimits,
		spec.Quotas)
}

// isConsumerName reports whether a name reaches the backend as it is. A header would turn " admin" into "admin".
func isConsumerName(name string) bool {
	return name != "" && isHeaderValue(name) && strings.TrimSpace(name) == name
}

func hashOfAPIKey(key string) (hash [sha256.Size]byte, ok bool) {
	digits, isHashed := strings.CutPrefix(key, "sha256:")
	if !isHashed {
		return sha256.Sum256([]byte(key)), key != "" && isHeaderValue(key) && strings.TrimSpace(key) == key
	}
	decoded, err := hex.DecodeString(digits)
	return hash, err == nil && len(decoded) == len(hash) && copy(hash[:], decoded) > 0
}

func (index *consumerIndex) findByCertificate(cert *x509.Certificate) *consumer {
	var names []string
	for _, uri := range cert.URIs {
		names = append(names, uri.String())
	}

	for _, name := range slices.Concat(names, cert.DNSNames, cert.EmailAddresses, []string{cert.Subject.CommonName}) {
		if who := index.byCertificate[name]; who != nil {
			return who
		}
	}

	return nil
}

// passwordChecker makes bcrypt affordable for each request: it remembers the passwords that were right, and lets wrong
// ones use at most half of the processors.
type passwordChecker struct {
	salt  string
	slots chan struct{}

	mu       sync.Mutex
	accepted map[[sha256.Size]byte]bool
}

// maxAcceptedPasswords bounds what remains of consumers that are gone.
const maxAcceptedPasswords = 100_000

func newPasswordChecker() *passwordChecker {
	slots := make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))
	return &passwordChecker{salt: rand.Text(), slots: slots, accepted: map[[sha256.Size]byte]bool{}}
}

// isPasswordOf is false too if ctx ends first. Since user is part of what is remembered, a decoy is never answered from
// memory.
func (p *passwordChecker) isPasswordOf(ctx context.Context, user, hash, password string) bool {
	key := sha256.Sum256([]byte(p.salt + hash + user + ":" + password))
	if p.wasAccepted(key) {
		return true
	}

	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	case <-ctx.Done():
		return false
	}

	if !p.wasAccepted(key) && !matchesHash(hash, password) {
		return false
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if len(p.accepted) >= maxAcceptedPasswords {
		clear(p.accepted)
	}

	p.accepted[key] = true
	return true
}

func (p *passwordChecker) wasAccepted(key [sha256.Size]byte) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.accepted[key]
}
