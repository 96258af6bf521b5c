package apiserver

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/accounts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/audit"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/guard"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/oidc"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratelimit"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/reviews"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/signing"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

func (w *wiring) wireAccess() error {
	r := w.registry
	store := w.node.Store
	limits := w.cfg.Limits
	w.issuer = &authn.Issuer{
		Keys:    &pki.Keys{Store: store, Vault: w.node.Secrets},
		URL:     "https://" + authn.ServiceName(w.node.Zone),
		Secrets: w.node.Secrets,
		MovedRows: map[string]string{
			schema.Pods:  w.types.Kind("", "Pod").View.Prefixes[0],
			schema.Nodes: w.types.Kind("", "Node").View.Prefixes[0],
		},
	}

	w.routes[".well-known"] = w.issuer.ServeDiscovery
	w.routes["openid"] = w.issuer.ServeDiscovery
	roles := rbac.New(r, w.types)
	g := &guard.Guard{
		Issuer:       w.issuer,
		Replica:      &guard.Replica{Sync: w.syncReplica, Grace: w.cfg.CutOffGrace, Opened: time.Now()},
		Authorize:    roles.Authorize,
		Authenticate: w.askApplication,
		Audit:        audit.New(w.cfg.Audit, w.cfg.Logger),
		Logger:       w.cfg.Logger,
		Users:        &ratelimit.Limiter{Rate: limits.Rate, Requests: limits.Requests, Streams: limits.Streams},
		Strangers:    &ratelimit.Limiter{Rate: limits.AnonymousRate, Requests: -1, Streams: -1},
	}

	if w.cfg.OIDC != nil {
		g.OIDC = oidc.Open(w.cfg.OIDC.withDefaults(), w.cfg.Network, w.cfg.Logger)
		w.closers = append(w.closers, g.OIDC.Close)
	}

	w.tls = w.issuer.ServerTLS(filepath.Join(w.node.Config().Dir, "apiserver.pem"), w.listHosts)
	w.guard = g.Serve
	w.loops["proof of the majority"] = g.Replica.KeepProven
	w.roles = roles
	w.wireTestAccess(g)
	w.authorize = roles.Authorize
	r.Validate = append(r.Validate, audit.NameObject, roles.RefuseEscalation)
	w.addClusterController("aggregated roles", func(ctx context.Context) error {
		return roles.AggregateRoles(ctx, store)
	})

	reviewer := &reviews.Reviews{Registry: r, Issuer: w.issuer, Authorizer: roles, Authenticate: g.AuthenticateToken}
	w.types = reviewer.Install(w.types)

	signer := &signing.Signer{Registry: r, Issuer: w.issuer, Authorize: roles.Authorize}
	signer.Install(w.types)
	w.addClusterController("certificates", signer.SignApproved)
	w.addClusterController("old requests for pod certificates", signer.ExpirePodRequests)
	w.addClusterController("refused pod certificates", func(ctx context.Context) error {
		return signer.ReportRefusals(ctx, store)
	})

	forPods := w.wireAccounts()
	w.preparations = slices.Insert(w.preparations, 0, w.ensureAuthority)
	w.defaults = append(w.defaults, func(ctx context.Context) error {
		if _, err := store.Update(ctx, forPods.PutServiceTx); err != nil {
			w.logFailure("the API's service", err) // its controller goes on trying
		}

		rev, err := store.Update(ctx, roles.PutDefaultsTx)
		if err != nil {
			return fmt.Errorf("writing the default roles: %w", err)
		}

		return store.WaitRevision(ctx, rev)
	})

	if w.cfg.Issuer != (Issuer{}) {
		publish := func(ctx context.Context) error { return w.issuer.Publish(ctx, authn.Public(w.cfg.Issuer)) }
		w.defaults = append(w.defaults, publish)
	}

	return nil
}

func (w *wiring) wireAccounts() *accounts.Accounts {
	r := w.registry
	node := w.node.Config()
	a := &accounts.Accounts{Keys: w.issuer.Keys, Registry: r, Types: w.types, Logger: w.cfg.Logger, Port: 443}
	a.HasTokens = slices.ContainsFunc(node.Addons, func(addon cluster.Addon) bool {
		return addon.Name == schema.TokenAddon
	})

	if w.node.Proxy != nil && node.PodNetwork.Mode != cluster.Namespaces {
		a.Port = 16443 // the proxy listens on the machine, where 443 needs root and is the gateway's
	}

	w.addMutation("ServiceAccount", a.Admit)
	if w.mode.IsBare() {
		a.ClusterIP = node.PodNetwork.Services[0].Masked().Addr().Next().String() // fixtures avoid this address
		a.IsUnfurnished, a.WritesSlice = true, true
		a.HasTokens = !w.runs.Pods // a pod that runs would wait for its token
	} else {
		r.InTransaction = append(r.InTransaction, func(tx *raftstore.Tx, c *kube.Change) error {
			return a.FurnishNew(w.life, tx, c)
		})
	}

	secrets := &accounts.TokenSecrets{Issuer: w.issuer, Registry: r, Types: w.types, Logger: w.cfg.Logger}
	r.Validate = append(r.Validate, secrets.Check)
	w.addClusterController("Secrets of tokens", secrets.Keep)

	w.addClusterController("default accounts", a.KeepFurnished)
	w.controllers["the API's service"] = a.KeepService
	if w.listener != nil {
		w.loops["endpoint"] = func(ctx context.Context) error {
			if err := w.waitReady(ctx); err != nil {
				return err
			}
			return a.Announce(ctx, w.advertisedAddr(), node.Failover/2)
		}
	}

	return a
}

// ensureAuthority waits for the node's row, by which the others give it the key of Secrets. A node that restarts with a
// full store cannot write its row, but has the key.
func (w *wiring) ensureAuthority(ctx context.Context) error {
	for {
		brief, cancel := context.WithTimeout(ctx, w.node.Config().Failover/4)
		err := w.node.WaitReady(brief)
		cancel()

		if err == nil {
			return w.issuer.Ensure(ctx)
		}
		if !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		if _, err := w.issuer.Current(ctx); err == nil {
			return nil
		}
	}
}

func (w *wiring) askApplication(r *http.Request) (*kube.User, error) {
	if w.cfg.Authenticate == nil {
		return nil, nil
	}
	user, err := w.cfg.Authenticate(r)
	return (*kube.User)(user), err
}

func (w *wiring) advertisedAddr() netip.AddrPort {
	addr := w.addr.Addr().Unmap()
	if !addr.IsValid() || addr.IsUnspecified() {
		addr = w.node.Addr().Addr()
	}
	return netip.AddrPortFrom(addr, w.addr.Port())
}

// listHosts returns the hosts of the server's certificate. A row that cannot be read adds none.
func (w *wiring) listHosts(ctx context.Context) []string {
	hosts := slices.Concat(w.cfg.Hosts, []string{
		"localhost",
		"127.0.0.1",
		"::1",
		"kubernetes",
		"kubernetes.default",
		"kubernetes.default.svc",
		authn.ServiceName(w.node.Zone),
	})

	for _, h := range w.cfg.Handlers {
		if h.Host != "" {
			hosts = append(hosts, h.Host)
		}
	}

	own := []netip.Addr{w.advertisedAddr().Addr(), w.node.Addr().Addr()}
	if w.node.Store.Stats().Synced {
		service, _ := w.node.Services.Get(ctx, "default/kubernetes", raftstore.Local())
		node, _ := w.node.Nodes.Get(ctx, w.node.Name(), raftstore.Local())
		own = slices.Concat(own, node.Value.Status.Addrs, service.Value.VIPs)
	}

	for _, addr := range own {
		if addr.IsValid() {
			hosts = append(hosts, addr.String())
		}
	}

	return hosts
}
