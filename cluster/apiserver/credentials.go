package apiserver

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Kubeconfig returns a file for kubectl, with a new client certificate that all servers of the cluster take for ttl,
// from 1 s. It names the first of Config.Hosts, or else the address that the server listens on or its node's. Like the
// methods below, it waits until the server is ready, and needs a majority.
//
// Errors: joined *clusterparts.FieldErrors, also for a user with Extra and without Config.Listen; those of
// [Server.WaitReady] and the store.
func (s *Server) Kubeconfig(ctx context.Context, u User, ttl time.Duration) ([]byte, error) {
	return s.wiring.makeKubeconfig(ctx, u, ttl)
}

// Token returns a bearer token that all servers of the cluster take for ttl, from 1 s. The page asks for one.
//
// Errors: joined *clusterparts.FieldErrors; those of [Server.WaitReady] and the store.
func (s *Server) Token(ctx context.Context, u User, ttl time.Duration) (string, error) {
	return s.wiring.makeToken(ctx, u, ttl)
}

// CA returns the certificate that clients verify the servers by, in PEM. Errors: those of [Server.WaitReady] and the
// store.
func (s *Server) CA(ctx context.Context) ([]byte, error) { return s.wiring.currentCA(ctx) }

// Revoke ends all certificates and tokens that the user with this name has got so far, and within 10 s their streams.
// Later ones work. It has no effect on what Config.Authenticate accepts. Errors: a *clusterparts.FieldError; those of
// [Server.WaitReady] and the store.
func (s *Server) Revoke(ctx context.Context, user string) error {
	return s.wiring.revokeUser(ctx, user)
}

// RotateAuthority replaces the keys of certificates and tokens, and so ends all of these at once. Each user needs a new
// kubeconfig, and pods get new files within a minute. It does not wait until the server is ready, so it also helps
// after a restore without the key of Secrets. Errors: those of the store, and why the server stopped.
func (s *Server) RotateAuthority(ctx context.Context) error { return s.wiring.rotateAuthority(ctx) }

type credentialWiring interface {
	makeKubeconfig(context.Context, User, time.Duration) ([]byte, error)
	makeToken(context.Context, User, time.Duration) (string, error)
	currentCA(context.Context) ([]byte, error)
	revokeUser(context.Context, string) error
	rotateAuthority(context.Context) error
}

func checkUser(u User, ttl time.Duration) *validation.FieldErrors {
	errs := &validation.FieldErrors{Object: "apiserver.User"}
	if u.Name == "" || len(u.Name) > authn.MaxName || !utf8.ValidString(u.Name) {
		errs.Addf("Name", "is %.40q; must be 1 to %d bytes of UTF-8", u.Name, authn.MaxName)
	}
	if slices.ContainsFunc(u.Groups, func(group string) bool { return group == "" || !utf8.ValidString(group) }) {
		errs.Add("Groups", "must each be UTF-8, and not empty")
	}
	if ttl < time.Second {
		errs.Addf("ttl", "is %v; must be at least 1s", ttl)
	}

	return errs
}

// awaitAuthority catches up unless there is a fault, since a credential from a stale replica could be revoked already.
func (w *wiring) awaitAuthority(ctx context.Context, fault error) (*pki.Authority, error) {
	if fault != nil {
		return nil, fault
	} else if err := w.waitReady(ctx); err != nil {
		return nil, err
	} else if err := w.registry.Sync(ctx); err != nil {
		return nil, err
	}
	return w.issuer.Current(ctx)
}

func (w *wiring) makeKubeconfig(ctx context.Context, u User, ttl time.Duration) ([]byte, error) {
	errs := checkUser(u, ttl)
	if len(u.Extra) > 0 {
		errs.Add("Extra", "has no place in a certificate; a token has")
	}

	if w.listener == nil {
		return nil, &clusterparts.FieldError{
			Object: "apiserver.Config",
			Path:   "Listen",
			Reason: "is required for a kubeconfig",
		}
	}

	a, err := w.awaitAuthority(ctx, errs.Err())
	if err != nil {
		return nil, err
	}

	template, err := w.issuer.DescribeCertificate(ctx, kube.User(u))
	cert, key, issueErr := a.Issue(template, ttl)
	if err = cmp.Or(err, issueErr); err != nil {
		return nil, fmt.Errorf("apiserver: issuing a certificate: %w", err)
	}

	addr := w.advertisedAddr().String()
	if len(w.cfg.Hosts) > 0 {
		addr = net.JoinHostPort(w.cfg.Hosts[0], fmt.Sprint(w.addr.Port()))
	}

	type object = map[string]any
	name := "clusterparts-" + a.TokenKey.KeyID[:6] // so that the files of several clusters can be merged
	user := u.Name + "@" + name
	return json.MarshalIndent(object{
		"apiVersion": "v1", "kind": "Config", "current-context": user,
		"clusters": []object{
			{"name": name, "cluster": object{"server": "https://" + addr, "certificate-authority-data": a.PEM}},
		},
		"users":    []object{{"name": user, "user": object{"client-certificate-data": cert, "client-key-data": key}}},
		"contexts": []object{{"name": user, "context": object{"cluster": name, "user": user}}},
	}, "", "  ")
}

func (w *wiring) makeToken(ctx context.Context, u User, ttl time.Duration) (string, error) {
	if _, err := w.awaitAuthority(ctx, checkUser(u, ttl).Err()); err != nil {
		return "", err
	}
	return w.issuer.UserToken(ctx, kube.User(u), time.Now().Add(ttl))
}

func (w *wiring) currentCA(ctx context.Context) ([]byte, error) {
	a, err := w.awaitAuthority(ctx, nil)
	if err != nil {
		return nil, err
	}
	return bytes.Clone(a.PEM), nil
}

func (w *wiring) revokeUser(ctx context.Context, name string) error {
	if _, err := w.awaitAuthority(ctx, checkUser(User{Name: name}, time.Second).Err()); err != nil {
		return err
	}
	return w.issuer.Revoke(ctx, name)
}

func (w *wiring) rotateAuthority(ctx context.Context) error {
	if err := w.cause(); err != nil {
		return err
	}
	return w.issuer.Rotate(ctx)
}
