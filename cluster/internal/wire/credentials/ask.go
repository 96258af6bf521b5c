package credentials

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Dialer connects to [Replica.Serve] at an address.
type Dialer func(ctx context.Context, addr string) (net.Conn, error)

// asker proves a key to the servers of an authority.
type asker struct {
	dial      Dialer
	patience  time.Duration
	authority ed25519.PublicKey // any generation
	key       ed25519.PrivateKey
	needsOne  bool // answer; a node that is behind needs that of a server which is not
	request   request
}

func (a asker) ask(ctx context.Context, addr string) (reply answer, err error) {
	ctx, cancel := context.WithTimeout(ctx, a.patience)
	defer cancel()

	raw, err := a.dial(ctx, addr)
	if err != nil {
		return reply, err
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()

	c, err := a.proveKey(raw)
	if err == nil {
		err = json.NewEncoder(c).Encode(a.request)
	}
	if err == nil {
		err = receiveLine(c, maxAnswerBytes, &reply)
	}

	switch {
	case errors.Is(err, trust.ErrOtherCluster):
		return reply, err
	case err != nil && ctx.Err() != nil:
		return reply, fmt.Errorf("it does not answer: %w", ctx.Err())
	case err != nil:
		return reply, fmt.Errorf("it is no server with credentials: %w", err)
	}

	return reply, reply.err()
}

// proveKey makes the handshake, in which the server proves itself first.
func (a asker) proveKey(raw net.Conn) (*tls.Conn, error) {
	signOwn := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { // only now: a busy server turns many away
		own, err := trust.SelfSigned("asker", a.key)
		return &tls.Certificate{Certificate: [][]byte{own}, PrivateKey: a.key}, err
	}
	c := tls.Client(raw, &tls.Config{
		MinVersion: tls.VersionTLS13, GetClientCertificate: signOwn,
		InsecureSkipVerify: true, VerifyConnection: a.verifyServer, // by the authority, and not by a host name
	})

	err := c.Handshake()
	if plain, _ := errors.AsType[tls.RecordHeaderError](err); string(plain.RecordHeader[:]) == notJoined {
		return c, errNotJoined
	}
	return c, err
}

// verifyServer ignores the clock, which may be what is wrong with this machine. A server's certificate is always new.
func (a asker) verifyServer(s tls.ConnectionState) error {
	leaf, chain := s.PeerCertificates[0], s.PeerCertificates[1:]
	known := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return a.authority.Equal(c.PublicKey) })
	if role, _ := trust.Describe(leaf); known < 0 || role != trust.Server {
		return trust.ErrOtherCluster
	}

	opts := x509.VerifyOptions{
		Roots:         x509.NewCertPool(),
		Intermediates: x509.NewCertPool(),
		CurrentTime:   leaf.NotBefore,
	}

	opts.Roots.AddCert(chain[known])
	for _, c := range chain[:known] {
		opts.Intermediates.AddCert(c)
	}

	if _, err := leaf.Verify(opts); err != nil {
		return fmt.Errorf("%w: %w", trust.ErrOtherCluster, err)
	}

	return nil
}

// isFinal reports whether a server has proved itself and then refused a token, so that asking again would not help.
func isFinal(err error) bool {
	_, mismatch := errors.AsType[*clusterparts.FieldError](err)
	_, tooEarly := errors.AsType[schema.UnfitServerError](err)
	return mismatch || tooEarly || errors.Is(err, trust.ErrExpired) || errors.Is(err, trust.ErrRevoked) ||
		errors.Is(err, trust.ErrUnknown)
}

// maxAsked is how many servers are asked at once.
const maxAsked = 5

// askSome passes the answers of a few of the servers to accept. The error is nil if that has taken one.
func (a asker) askSome(ctx context.Context, addrs []string, accept func(answer) error) error {
	type result struct {
		addr  string
		reply answer
		err   error
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	addrs = slices.Compact(slices.Sorted(slices.Values(addrs)))
	asked, results := rand.Perm(len(addrs))[:min(len(addrs), maxAsked)], make(chan result)
	for _, i := range asked {
		go func() {
			reply, err := a.ask(ctx, addrs[i])
			results <- result{addrs[i], reply, err}
		}()
	}

	failures := map[string]error{}
	for range asked {
		r := <-results
		if r.err == nil {
			r.err = accept(r.reply)
		}
		if r.err != nil {
			failures[r.addr] = r.err
		}
		if a.needsOne && (r.err == nil || isFinal(r.err)) {
			cancel()
		}
	}

	if len(failures) < len(asked) {
		return nil
	}

	return summarizeFailures(failures, len(addrs))
}

// summarizeFailures matches trust.ErrOtherCluster only if that is true of all servers: one wrong address must not stop
// a node.
func summarizeFailures(byAddr map[string]error, servers int) error {
	var reasons []string
	strangers, unjoined := 0, 0
	for _, addr := range slices.Sorted(maps.Keys(byAddr)) {
		err := fmt.Errorf("%s: %w", addr, byAddr[addr])
		if errors.Is(err, trust.ErrOtherCluster) {
			strangers++
		}
		if isFinal(err) || strangers == servers {
			return err
		}
		if errors.Is(err, errNotJoined) {
			unjoined++
		}
		reasons = append(reasons, err.Error())
	}

	// A founder has credentials from its start, so none of these servers will found a cluster.
	if unjoined > 0 && unjoined == len(byAddr) {
		reasons = append(reasons, "if the cluster is new, its first servers must be set to bootstrap it "+
			"(in Go: a founding token needs BootstrapExpect)")
	}

	return errors.New(cmp.Or(strings.Join(reasons, "; "), "it knows of no other server"))
}

// presentToken asks until accept has taken an answer, or the token is refused for good, or ctx ends. failed gets each
// other failure.
func (a asker) presentToken(
	ctx context.Context, addrs func(context.Context) []string, accept func(answer) error, failed func(error),
) error {
	a.needsOne = true
	for pause := (retry.Backoff{First: 50 * time.Millisecond, Max: a.patience}); ; {
		err := a.askSome(ctx, addrs(ctx), accept)
		if err == nil || isFinal(err) || errors.Is(err, trust.ErrOtherCluster) {
			return err
		}
		failed(err)
		if !pause.Wait(ctx) {
			return fmt.Errorf("%w (%w)", ctx.Err(), err)
		}
	}
}
