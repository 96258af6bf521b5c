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

// challenge is the answer that a CA expects from a host.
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

func (f *feeder) serveChallenges() {
	// It fails only when it is closed.
	_ = f.controller.SetExtendSpec(withChallenges(f.options.ExtendSpec, f.challenges))
	f.isDirty = true
}

// withChallenges returns an Options.ExtendSpec that puts the routes of challenges before all others. Without any it
// adds no hook, which would make each change translate all objects.
func withChallenges(own func(*gateway.Spec) error, challenges map[string]challenge) func(*gateway.Spec) error {
	if len(challenges) == 0 {
		return own
	}

	var routes []gateway.Route
	for _, token := range slices.Sorted(maps.Keys(challenges)) {
		c := challenges[token]
		routes = append(routes, gateway.Route{
			Name:    "acme/" + token,
			Hosts:   []string{c.Host},
			Matches: []gateway.Match{{Path: "/.well-known/acme-challenge/" + token}},
			Handler: c,
		})
	}

	return func(spec *gateway.Spec) (err error) {
		if own != nil {
			err = own(spec)
		}
		if slices.ContainsFunc(spec.Listeners, isPlainHTTP) {
			spec.Routes = slices.Concat(routes, spec.Routes)
		}
		return err
	}
}

func isPlainHTTP(l gateway.Listener) bool {
	return l.Protocol == gateway.HTTP || l.Protocol == "" && l.TLS == nil
}

// account is the cluster's account with the CA.
type account struct {
	mu     sync.Mutex   // held across its registration, so that there is one
	client *acme.Client // nil until it is registered
}

func newKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("generating a private key: %w", err)
	}

	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, fmt.Errorf("encoding a private key: %w", err)
	}

	return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

// loadAccountKey makes the key if there is none.
func (i *issuer) loadAccountKey(ctx context.Context) (crypto.Signer, error) {
	sum := sha256.Sum256([]byte(i.ACME.Directory))
	name := fmt.Sprintf("kube-system/acme-account-%x", sum[:6])
	row, err := i.node.Secrets.Get(ctx, name)
	if errors.Is(err, raftstore.ErrNotFound) {
		return i.createAccountKey(ctx, name)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the account's key from Secret %s: %w", name, err)
	}

	if block, _ := pem.Decode(row.Value.Data["tls.key"]); block != nil {
		key, _ := x509.ParsePKCS8PrivateKey(block.Bytes)
		if signer, ok := key.(crypto.Signer); ok {
			return signer, nil
		}
	}

	return nil, fmt.Errorf("the Secret %s has no private key in tls.key", name)
}

func (i *issuer) createAccountKey(ctx context.Context, name string) (crypto.Signer, error) {
	key, encoded, err := newKey()
	if err != nil {
		return nil, err
	}

	secret := state.Secret{
		Annotations: map[string]string{AnnotationIssuedBy: i.ACME.Directory},
		Data:        map[string][]byte{"tls.key": encoded},
	}
	if _, err := i.node.Secrets.Put(ctx, name, secret, raftstore.IfAbsent()); err != nil {
		return nil, fmt.Errorf("storing the account's key in Secret %s: %w", name, err)
	}

	return key, nil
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

	_, err = client.Register(ctx, wanted, acme.AcceptTOS)
	if err != nil && !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return nil, fmt.Errorf("registering with the CA %s: %w", i.ACME.Directory, err)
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
		i.account.client = nil // the CA may have forgotten the account
		return nil, nil, fmt.Errorf("placing the order with the CA: %w", err)
	}

	for _, url := range placed.AuthzURLs {
		if err := i.proveControl(ctx, client, url); err != nil {
			return nil, nil, err
		}
	}

	if _, err := client.WaitOrder(ctx, placed.URI); err != nil {
		return nil, nil, fmt.Errorf("waiting for the CA to approve the order: %w", err)
	}

	key, private, err := newKey()
	if err != nil {
		return nil, nil, err
	}

	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: hosts}, key)
	if err != nil {
		return nil, nil, fmt.Errorf("making the certificate request: %w", err)
	}

	certificates, err := finalizeOrder(ctx, client, placed, request)
	if err != nil {
		return nil, nil, fmt.Errorf("fetching the certificate from the CA: %w", err)
	}

	for _, der := range certificates {
		chain = append(chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}

	return chain, private, nil
}

// finalizeOrder sends the certificate request, and returns the chain as DER.
func finalizeOrder(ctx context.Context, client *acme.Client, placed *acme.Order, request []byte) ([][]byte, error) {
	chain, _, finalizeErr := client.CreateOrderCert(ctx, placed.FinalizeURL, request, true)
	if finalizeErr == nil {
		return chain, nil
	}

	// CreateOrderCert polls the Location of the response, which RFC 8555 lets a CA omit. CreateCertFromOrder does not
	// need it, but would raise x/crypto, x/net and x/sys for every importer.
	order, err := client.GetOrder(ctx, placed.URI)
	if err != nil || order.Status != acme.StatusProcessing && order.Status != acme.StatusValid {
		return nil, finalizeErr
	}

	order, err = client.WaitOrder(ctx, placed.URI)
	if err != nil {
		return nil, err
	}

	return client.FetchCert(ctx, order.CertURL, true)
}

// proveControl has all gateways answer a challenge, since the CA may ask any of them.
func (i *issuer) proveControl(ctx context.Context, client *acme.Client, url string) error {
	authorization, err := client.GetAuthorization(ctx, url)
	if err != nil {
		return fmt.Errorf("fetching an authorization from the CA: %w", err)
	}
	if authorization.Status == acme.StatusValid {
		return nil
	}

	host := authorization.Identifier.Value
	at := slices.IndexFunc(authorization.Challenges, func(c *acme.Challenge) bool { return c.Type == "http-01" })
	if at < 0 {
		return fmt.Errorf("the CA offers no challenge http-01 for %s", host)
	}

	// As a route, a malformed challenge would make the gateways refuse all other routes too.
	offered := authorization.Challenges[at]
	_, err = base64.RawURLEncoding.DecodeString(offered.Token)
	if err != nil || len(offered.Token) > 200 || manifest.DNSSubdomain(host) != "" {
		return errors.New("the CA's challenge is malformed")
	}

	answer, err := client.HTTP01ChallengeResponse(offered.Token)
	if err != nil {
		return fmt.Errorf("computing the answer to the challenge for %s: %w", host, err)
	}

	key := challengePrefix + offered.Token
	fenced := raftstore.If(i.held.Fence())
	defer i.node.Store.Delete(ctx, key, fenced) //nolint:errcheck // the next leader deletes what is left

	data, _ := json.Marshal(challenge{host, answer}) // plain fields
	rev, err := i.node.Store.Put(ctx, key, data, fenced)
	if err != nil {
		return fmt.Errorf("storing the challenge for %s: %w", host, err)
	}
	if err := i.node.WaitRevision(ctx, rev); err != nil {
		return fmt.Errorf("waiting for the gateways to serve the challenge for %s: %w", host, err)
	}

	if offered.Status == acme.StatusPending {
		if _, err := client.Accept(ctx, offered); err != nil {
			return fmt.Errorf("asking the CA to check %s: %w", host, err)
		}
	}
	if _, err := client.WaitAuthorization(ctx, url); err != nil {
		return fmt.Errorf("proving control of %s: %w", host, err)
	}

	return nil
}
