package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// domainResolver allows the addresses of the domain names in policies. It forwards queries to the machine's resolvers,
// and allows each answer in the kernel before sending it. For pods that use another resolver, it also queries the names
// itself whenever they expire.
type domainResolver struct {
	enforcer  *netpolicy.Enforcer
	srv       *dns.Server
	forwarder *dns.Forwarder
	domains   []string
	clients   []netip.Prefix // allowed to query
	wg        sync.WaitGroup
	stop      context.CancelFunc

	mu           sync.Mutex
	refreshAfter map[string]time.Duration // the shortest TTL of each name's last answers
}

// allowedDomains returns the domain names in the policies.
func (o *objects) allowedDomains() (list []string) {
	for _, p := range o.ClusterPolicies {
		for _, r := range p.Egress {
			for _, q := range r.Peers {
				list = append(list, q.DomainNames...)
			}
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// startResolver starts resolving the names in w. It returns nil if there are none and -dns is not set.
func (c *invocation) startResolver(
	ctx context.Context, enforcer *netpolicy.Enforcer, w *world,
) (*domainResolver, error) {
	if len(w.domains) == 0 && c.dns == "" {
		return nil, nil
	}

	forwarder, err := dns.NewForwarder(dns.ForwardConfig{ResolvConf: c.resolv, Logger: c.config.Logger})
	if err != nil {
		return nil, fmt.Errorf("finding the upstreams for domain names: %w", err)
	}

	n := &domainResolver{
		enforcer:     enforcer,
		forwarder:    forwarder,
		domains:      w.domains,
		refreshAfter: map[string]time.Duration{},
	}

	n.clients = append([]netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128")},
		c.config.PodPrefixes...)
	for _, p := range w.pods {
		for _, a := range p.Addrs {
			n.clients = append(n.clients, netip.PrefixFrom(a, a.BitLen()))
		}
	}

	listen := []string{"127.0.0.1:0"}
	if c.dns != "" {
		listen = append(listen, c.dns)
	}

	n.srv, err = dns.Open(dns.Config{
		Listen:    listen,
		Routes:    map[string]dns.Source{".": n.forwarder},
		Recursion: n.clients,
		Answered:  n.allowAnswer,
	})
	if err != nil {
		err = fmt.Errorf("starting the resolver for domain names: %w", err)
		return nil, errors.Join(err, n.forwarder.Close())
	}

	ctx, n.stop = context.WithCancel(ctx)
	for _, name := range w.domains {
		if strings.HasPrefix(name, "*") {
			if c.dns == "" {
				fmt.Fprintf(c.stderr, "firewall: %s is open only to pods that ask the resolver of -dns\n", name)
			}
			continue
		}
		n.wg.Go(func() { n.refreshDomain(ctx, c, name) })
	}

	return n, nil
}

// needsRestart reports whether w has other domain names, or pods that are not yet allowed to query.
func (n *domainResolver) needsRestart(c *invocation, w *world) bool {
	if n == nil {
		return len(w.domains) > 0 || c.dns != ""
	}
	return !slices.Equal(n.domains, w.domains) ||
		c.dns != "" && slices.ContainsFunc(w.pods, func(p clusterparts.Pod) bool {
			return slices.ContainsFunc(p.Addrs, func(a netip.Addr) bool {
				return !slices.ContainsFunc(n.clients, func(f netip.Prefix) bool { return f.Contains(a) })
			})
		})
}

func (n *domainResolver) stopResolver() error {
	if n == nil {
		return nil
	}
	n.stop()
	n.wg.Wait()
	return errors.Join(n.srv.Close(), n.forwarder.Close())
}

func (n *domainResolver) allowAnswer(
	ctx context.Context, _ netip.Addr, name string, addrs []netip.Addr, ttl time.Duration,
) error {
	n.mu.Lock()
	name = strings.TrimSuffix(name, ".")
	if before, ok := n.refreshAfter[name]; !ok || ttl < before {
		n.refreshAfter[name] = ttl
	}
	n.mu.Unlock()
	return n.enforcer.Resolved(ctx, name, addrs, ttl)
}

// refreshDomain resolves name again whenever its answer expires.
func (n *domainResolver) refreshDomain(ctx context.Context, c *invocation, name string) {
	const retryInterval = 10 * time.Second // after a failure, and for names from the hosts file
	r := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, n.srv.Addr().String())
	}}

	timer := time.NewTimer(0)
	defer timer.Stop()

	for last := ""; ; {
		select {
		case <-timer.C:
		case <-ctx.Done():
			return
		}

		n.mu.Lock()
		delete(n.refreshAfter, name)
		n.mu.Unlock()

		addrs, err := r.LookupNetIP(ctx, "ip", name+".")
		n.mu.Lock()
		wait, asked := n.refreshAfter[name]
		n.mu.Unlock()

		if err == nil && !asked {
			err = n.enforcer.Resolved(ctx, name, addrs, retryInterval)
		}

		why := ""
		if err != nil {
			why = err.Error()
		}
		if why != "" && why != last && ctx.Err() == nil {
			fmt.Fprintf(c.stderr, "firewall: cannot resolve and allow %s: %v\n", name, err)
		}

		last = why // a success resets it, so that a recurring failure is reported again
		timer.Reset(max(cmp.Or(wait, retryInterval), time.Second))
	}
}
