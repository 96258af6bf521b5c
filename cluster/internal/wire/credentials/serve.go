package credentials

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Serve gives credentials to those who prove a token or a node's key. It returns when the listener is closed and ctx
// has ended.
func (r Replica) Serve(ctx context.Context, l net.Listener) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		wg.Go(func() { r.serveConnection(ctx, c) })
	}
}

func (r Replica) serveConnection(ctx context.Context, raw net.Conn) {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Patience)
	defer cancel()
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()

	if !r.HasJoined() && r.Store.Stats().Cluster == "" {
		_, _ = io.WriteString(raw, notJoined)
		_, _ = io.Copy(io.Discard, raw) // closing with unread data would reset the connection
		return
	}

	var q request
	c, key, err := r.proveAuthority(raw)
	if err != nil || receiveLine(c, maxRequestBytes, &q) != nil {
		return
	}

	from, _ := netip.ParseAddrPort(raw.RemoteAddr().String()) // any other address equals no node's
	q.from = from.Addr().Unmap()

	asking, cancel := context.WithTimeout(ctx, r.cfg.Patience/2) // so that the asker hears why
	defer cancel()

	mayLackTokens := r.isFounding() && !r.hasStoredAuthority(asking)
	reply, err := r.answerRequest(asking, key, q)
	if mayLackTokens && errors.Is(err, trust.ErrUnknown) {
		err = errFounding
	}
	if err != nil {
		reply = refuse(err)
	}

	_ = json.NewEncoder(c).Encode(reply) // the asker tries again
}

// proveAuthority makes the handshake, and returns the key that the other side has proved.
func (k *Keeper) proveAuthority(raw net.Conn) (*tls.Conn, ed25519.PublicKey, error) {
	own, err := k.currentCertificate()
	if err != nil || own.by == nil {
		return nil, nil, cmp.Or(err, trust.ErrNoAuthority)
	}

	generations := slices.Clone(own.by.Lineage[max(0, len(own.by.Lineage)-1-maxGenerations):])
	slices.Reverse(generations)
	own.Certificate.Certificate = slices.Concat(own.Certificate.Certificate, generations)

	c := tls.Server(raw, &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{own.Certificate},
		ClientAuth:             tls.RequireAnyClientCert,
		SessionTicketsDisabled: true,
	})
	if err := c.Handshake(); err != nil {
		return nil, nil, err
	}

	key, _ := c.ConnectionState().PeerCertificates[0].PublicKey.(ed25519.PublicKey)
	return c, key, nil
}

// answerRequest needs no majority for a key that it knows, except to admit a new node: those that come back may be what
// the majority lacks.
func (r Replica) answerRequest(ctx context.Context, key ed25519.PublicKey, q request) (answer, error) {
	if q.Time {
		return answer{Time: time.Now().UTC()}, nil
	}

	if q.Worker {
		return r.admitWorker(ctx, trust.KeyID(key), q)
	} else if r.cfg.OnlyWorkers {
		return answer{}, &clusterparts.FieldError{
			Path:   "Token",
			Reason: "is not for a worker; the servers and clients of this cluster need TLS instead",
		}
	}

	g, err := r.findGrant(ctx, trust.KeyID(key))
	if err == nil {
		err = g.Check(time.Now())
	}
	if err != nil {
		return answer{}, err
	}

	switch {
	case q.Retire && !g.Token:
		_, err := r.Store.Update(ctx, func(tx *raftstore.Tx) error {
			trust.RevokeTx(tx, trust.Grants{trust.KeyID(key): g})
			return nil
		})
		return answer{}, err
	case g.Role == trust.Client:
		a, _ := r.snapshot()
		leaf, err := a.Issue(trust.Client, g.Name, key, time.Now())
		return answer{Client: [][]byte{leaf, a.Certificate.Raw}}, err
	case g.Role == trust.Server:
		err = r.checkNode(g, q)
		if err == nil && g.Token {
			err = r.checkServerName(ctx, g, q)
		}
		if err == nil && g.Token {
			err = r.admitNode(ctx, trust.KeyID(key), q)
		}

		if err != nil {
			return answer{}, err
		}

		a, grants := r.snapshot()
		if grants[trust.KeyID(key)].Revoked { // meanwhile, and perhaps before a rotation
			return answer{}, trust.ErrRevoked
		}

		return answer{Server: encodeAuthority(a, grants)}, nil
	}

	return answer{}, fmt.Errorf("this version does not know the role %.40q", g.Role)
}

func (r Replica) findGrant(ctx context.Context, id string) (trust.Grant, error) {
	r.mu.Lock()
	g, known := r.grants[id]
	r.mu.Unlock()

	if known {
		return g, nil
	}

	kv, err := r.Store.Get(ctx, schema.Grants+id) // it may be newer than this replica
	switch {
	case errors.Is(err, raftstore.ErrNotFound):
		return g, trust.ErrUnknown
	case err != nil:
		return g, errNoMajority
	}

	g = trust.DecodeGrant(kv.Value)
	r.learn(nil, trust.Grants{id: g})
	return g, nil
}

// errNoMajority says no more, since the asker may be anybody.
var errNoMajority = errors.New("it cannot reach a majority of the servers")

func (r Replica) checkNode(g trust.Grant, q request) error {
	switch {
	case q.Cluster != r.cfg.Cluster:
		return &clusterparts.FieldError{
			Path:   "Cluster",
			Reason: fmt.Sprintf("is %.64q; the cluster is called %q", q.Cluster, r.cfg.Cluster),
		}
	case g.Name != "" && g.Name != q.Name:
		return &clusterparts.FieldError{
			Path:   "Name",
			Reason: fmt.Sprintf("is %.64q; the credential is for %q", q.Name, g.Name),
		}
	case q.Name == "" || len(q.Name) > 63 || len(q.Key) != ed25519.PublicKeySize:
		return errors.New("the request has no valid name and key")
	}

	return nil
}

// admitNode checks the token again in its transaction, so that no node joins after Revoke has returned.
func (r Replica) admitNode(ctx context.Context, tokenID string, q request) error {
	id, admitted := trust.KeyID(q.Key), trust.Grant{}
	_, err := r.Store.Update(ctx, func(tx *raftstore.Tx) error {
		token, err := trust.ReadGrantTx(tx, tokenID)
		if err == nil {
			err = token.Check(time.Now())
		}
		if err != nil {
			return err
		}

		admitted, err = trust.ReadGrantTx(tx, id)
		if errors.Is(err, trust.ErrUnknown) {
			admitted = trust.Grant{Role: trust.Server, Name: q.Name, JoinedWith: tokenID, Created: time.Now().UTC()}
			trust.PutGrantTx(tx, id, admitted)
			return nil
		}

		if err == nil { // it has not got the answer to an earlier request
			err = admitted.Check(time.Now())
		}
		if err == nil {
			err = r.checkNode(admitted, q)
		}

		return err
	})

	if err == nil {
		r.learn(nil, trust.Grants{id: admitted})
	}

	return err
}
