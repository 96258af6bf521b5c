package ingress

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// challenge is the answer that an authority expects from a host.
type challenge struct {
	Host   string `json:"host"`
	Answer string `json:"answer"`
}

func (c challenge) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain")
	_, _ = io.WriteString(w, c.Answer)
}

func (f *feeder) setChallenge(e entry) {
	var c challenge
	if json.Unmarshal(e.value, &c) == nil {
		f.challenges[e.key] = c
		f.serveChallenges()
	}
}

func (f *feeder) deleteChallenge(token string) {
	delete(f.challenges, token)
	f.serveChallenges()
}

// serveChallenges puts their routes before all others. Without any there is no hook, which would make each change
// translate all objects.
func (f *feeder) serveChallenges() {
	var routes []gateway.Route
	for _, token := range slices.Sorted(maps.Keys(f.challenges)) {
		c := f.challenges[token]
		routes = append(routes, gateway.Route{
			Name:    "acme/" + token,
			Hosts:   []string{c.Host},
			Matches: []gateway.Match{{Path: "/.well-known/acme-challenge/" + token}},
			Handler: c,
		})
	}

	extend := f.options.ExtendSpec
	if own := extend; len(routes) > 0 {
		extend = func(spec *gateway.Spec) (err error) {
			if own != nil {
				err = own(spec)
			}
			if slices.ContainsFunc(spec.Listeners, isPlainHTTP) {
				spec.Routes = slices.Concat(routes, spec.Routes)
			}
			return err
		}
	}

	_ = f.controller.SetExtendSpec(extend) // it fails only when it is closed
	f.isDirty = true
}

func isPlainHTTP(l gateway.Listener) bool {
	return l.Protocol == gateway.HTTP || l.Protocol == "" && l.TLS == nil
}

// account is the cluster's with the authority.
type account struct {
	mu     sync.Mutex   // held across its registration, so that there is one
	client *acme.Client // nil until it is registered
}

func newKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), err
}

// loadAccountKey makes the key if there is none.
func (i *issuer) loadAccountKey(ctx context.Context) (crypto.Signer, error) {
	sum := sha256.Sum256([]byte(i.ACME.Directory))
	name := fmt.Sprintf("kube-system/acme-account-%x", sum[:6])
	row, err := i.node.Secrets.Get(ctx, name)
	if errors.Is(err, raftstore.ErrNotFound) {
		key, encoded, err := newKey()
		if err == nil {
			secret := state.Secret{
				Annotations: map[string]string{AnnotationIssuedBy: i.ACME.Directory},
				Data:        map[string][]byte{"tls.key": encoded},
			}
			_, err = i.node.Secrets.Put(ctx, name, secret, raftstore.IfAbsent())
		}
		return key, err
	} else if err != nil {
		return nil, err
	}

	if block, _ := pem.Decode(row.Value.Data["tls.key"]); block != nil {
		key, _ := x509.ParsePKCS8PrivateKey(block.Bytes)
		if signer, ok := key.(crypto.Signer); ok {
			return signer, nil
		}
	}

	return nil, fmt.Errorf("the Secret %s has no private key in tls.key", name)
}

func (i *issuer) signIn(ctx context.Context) (*acme.Client, error) {
	i.account.mu.Lock()
	defer i.account.mu.Unlock()

	if i.account.client != nil {
		return i.account.client, nil
	}

	key, err := i.loadAccountKey(ctx)
	if err != nil {
		return nil, err
	}

	client := &acme.Client{
		Key:          key,
		DirectoryURL: i.ACME.Directory,
		HTTPClient:   i.ACME.Client,
		UserAgent:    "clusterparts",
		RetryBackoff: retryRequest,
	}

	wanted := &acme.Account{}
	if i.ACME.Email != "" {
		wanted.Contact = []string{"mailto:" + i.ACME.Email}
	}
	if i.ACME.KeyID != "" {
		wanted.ExternalAccountBinding = &acme.ExternalAccountBinding{KID: i.ACME.KeyID, Key: i.ACME.MACKey}
	}

	if _, err := client.Register(ctx, wanted, acme.AcceptTOS); err != nil &&
		!errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil, fmt.Errorf("registering with the authority: %w", err)
	}

	i.account.client = client
	return client, nil
}

// retryRequest gives up at a rate limit, so that its reason gets into the status. A refused nonce needs no wait.
func retryRequest(n int, _ *http.Request, response *http.Response) time.Duration {
	switch {
	case n > 10 || response != nil && response.StatusCode == http.StatusTooManyRequests:
		return 0
	case response != nil && response.StatusCode == http.StatusBadRequest:
		return time.Millisecond
	}
	return time.Duration(n) * time.Second
}

// orderCertificate returns a chain and its new key, as PEM.
func (i *issuer) orderCertificate(ctx context.Context, hosts []string) (chain, private []byte, err error) {
	client, err := i.signIn(ctx)
	if err != nil {
		return nil, nil, err
	}

	placed, err := client.AuthorizeOrder(ctx, acme.DomainIDs(hosts...))
	if err != nil {
		i.account.mu.Lock()
		defer i.account.mu.Unlock()
		i.account.client = nil // the authority may have forgotten it
		return nil, nil, err
	}

	for _, url := range placed.AuthzURLs {
		if err := i.proveControl(ctx, client, url); err != nil {
			return nil, nil, err
		}
	}

	if _, err := client.WaitOrder(ctx, placed.URI); err != nil {
		return nil, nil, err
	}

	key, private, err := newKey()
	if err != nil {
		return nil, nil, err
	}

	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: hosts}, key)
	if err != nil {
		return nil, nil, err
	}

	certificates, _, err := client.CreateCertFromOrder(ctx, placed, request, true)
	for _, der := range certificates {
		chain = append(chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}

	return chain, private, err
}

// proveControl has all gateways answer a challenge, since the authority may ask any.
func (i *issuer) proveControl(ctx context.Context, client *acme.Client, url string) error {
	authorization, err := client.GetAuthorization(ctx, url)
	if err != nil || authorization.Status == acme.StatusValid {
		return err
	}

	host := authorization.Identifier.Value
	at := slices.IndexFunc(authorization.Challenges, func(c *acme.Challenge) bool { return c.Type == "http-01" })
	if at < 0 {
		return fmt.Errorf("the authority offers no challenge http-01 for %s", host)
	}

	offered := authorization.Challenges[at]
	if _, err := base64.RawURLEncoding.DecodeString(offered.Token); err != nil || len(offered.Token) > 200 ||
		manifest.DNSSubdomain(host) != "" {
		return errors.New("the authority's challenge is malformed") // as a route it would spoil all others
	}

	answer, err := client.HTTP01ChallengeResponse(offered.Token)
	if err != nil {
		return err
	}

	data, _ := json.Marshal(challenge{host, answer}) // plain fields
	key, fenced := challengePrefix+offered.Token, raftstore.If(i.held.Fence())
	rev, err := i.node.Store.Put(ctx, key, data, fenced)
	defer i.node.Store.Delete(ctx, key, fenced) //nolint:errcheck // the next leader deletes what is left

	if err == nil {
		err = i.node.WaitRevision(ctx, rev)
	}
	if err == nil && offered.Status == acme.StatusPending {
		_, err = client.Accept(ctx, offered)
	}
	if err == nil {
		_, err = client.WaitAuthorization(ctx, url)
	}

	return err
}
