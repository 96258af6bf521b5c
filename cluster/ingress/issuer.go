package ingress

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

const (
	annotationACME = "kubernetes.io/tls-acme"
	// AnnotationIssuedBy marks a Secret that the cluster has filled by ACME. Its value is the CA's directory. The
	// cluster never replaces a Secret without this annotation.
	AnnotationIssuedBy = "clusterparts.github.io/issued-by"

	ordersAtOnce = 4
	orderTimeout = 5 * time.Minute
	checkEvery   = time.Hour // a timer does not notice that the clock is set forward
)

// issuer keeps the certificates that objects ask for in their Secrets, during one term of the leader.
type issuer struct {
	*feeder
	held    *raftstore.Held
	account account
	wake    chan struct{}

	ordersMu sync.Mutex
	orders   map[string]*order // by the key of the Secret
}

// order is what is known of one Secret.
type order struct {
	hosts   []string // sorted
	secret  kube.Object
	due     time.Time // when to look at it again
	isBusy  bool
	backoff retry.Backoff
	problem string
}

func newIssuer(f *feeder, held *raftstore.Held) *issuer {
	return &issuer{feeder: f, held: held, wake: make(chan struct{}, 1), orders: map[string]*order{}}
}

func namedIssuer(o kube.Object) string {
	return cmp.Or(o.Annotation("cert-manager.io/cluster-issuer"), o.Annotation("cert-manager.io/issuer"))
}

func asksForCertificates(o kube.Object) bool {
	return namedIssuer(o) != "" || o.Annotation(annotationACME) == "true"
}

// collectRequests adds to wanted the hosts for which a valid object asks for certificates, by Secret. It returns the
// problems with them.
func (i *issuer) collectRequests(
	o kube.Object, uses map[string]kube.HostUse, wanted map[string][]string,
) (problems []string) {
	if !asksForCertificates(o) {
		return nil
	}

	named, requests := namedIssuer(o), listSecretHosts(o)
	if len(requests) == 0 && o.Kind() == "Ingress" {
		return []string{schema.CertificateProblem + ": no entry of spec.tls has a secretName and a host"}
	}

	add := func(secret, problem string) {
		if problem != "" {
			problems = append(problems, schema.CertificateProblem+" in Secret "+secret+": "+problem)
		}
	}

	i.ordersMu.Lock()
	defer i.ordersMu.Unlock()

	for _, secret := range slices.Sorted(maps.Keys(requests)) {
		hosts, problem := requests[secret], ""
		_, exists := i.materials["Secret/"+secret]
		switch isOurs := i.ACME != nil && (named == "" || slices.Contains(i.ACME.Issuers, named)); {
		case !isOurs && (exists || i.lockedSecrets[secret] != nil):
		case i.ACME == nil:
			problem = "the gateways have no settings for ACME"
		case !isOurs:
			problem = fmt.Sprintf("the issuer %q is not among the issuers in the gateways' settings for ACME", named)
		case slices.ContainsFunc(hosts, func(host string) bool { return strings.HasPrefix(host, "*") }):
			problem = "a wildcard cannot be ordered"
		default:
			for _, host := range hosts { // the others are still renewed if one is refused
				refusal := checkOrder(&i.Boundary, uses, o.Namespace(), host)
				if refusal == "" {
					wanted[secret] = append(wanted[secret], host)
				}
				add(secret, refusal)
			}

			if i.orders[secret] != nil {
				problem = i.orders[secret].problem
			}
		}

		add(secret, problem)
	}

	return problems
}

// listSecretHosts reads an Ingress, a Gateway or a ListenerSet. An object gets no Secret in another namespace.
func listSecretHosts(o kube.Object) map[string][]string {
	var written struct {
		Spec struct {
			TLS       json.RawMessage // a Gateway's is no list
			Rules     []struct{ Host string }
			Listeners []struct {
				Hostname string
				TLS      struct {
					Mode            string
					CertificateRefs []struct{ Group, Kind, Namespace, Name string }
				}
			}
		}
	}

	var entries []struct {
		Hosts      []string
		SecretName string
	}
	manifest, _ := o.MarshalJSON()
	_ = json.Unmarshal(manifest, &written) // it is valid
	_ = json.Unmarshal(written.Spec.TLS, &entries)

	hosts := map[string][]string{}
	add := func(secret, host string) {
		if key := o.Namespace() + "/" + secret; secret != "" && host != "" {
			hosts[key] = append(hosts[key], host)
		}
	}

	for _, entry := range entries {
		for _, host := range entry.Hosts {
			add(entry.SecretName, host)
		}
		for _, rule := range written.Spec.Rules {
			if len(entry.Hosts) == 0 {
				add(entry.SecretName, rule.Host)
			}
		}
	}

	for _, l := range written.Spec.Listeners {
		for _, ref := range l.TLS.CertificateRefs {
			isSecret := ref.Group == "" && cmp.Or(ref.Kind, "Secret") == "Secret"
			isLocal := ref.Namespace == "" || ref.Namespace == o.Namespace()
			if l.TLS.Mode != "Passthrough" && isSecret && isLocal {
				add(ref.Name, l.Hostname)
			}
		}
	}

	return hosts
}

// setWanted needs the feeder's mu. A Secret is looked at again when it or its hosts have changed.
func (i *issuer) setWanted(wanted map[string][]string) {
	i.ordersMu.Lock()
	defer i.ordersMu.Unlock()

	maps.DeleteFunc(i.orders, func(secret string, o *order) bool { return wanted[secret] == nil && !o.isBusy })
	for secret, o := range i.orders {
		if wanted[secret] == nil {
			o.hosts = nil
		}
	}

	for secret, hosts := range wanted {
		slices.Sort(hosts)
		hosts = slices.Compact(hosts)
		if i.orders[secret] == nil {
			i.orders[secret] = &order{backoff: retry.Backoff{First: 2 * time.Minute, Max: 6 * time.Hour}}
		}

		if o, now := i.orders[secret], i.materials["Secret/"+secret]; !slices.Equal(o.hosts, hosts) || o.secret != now {
			o.hosts = hosts
			o.secret = now
			o.due = time.Time{}
			chans.Signal(i.wake)
		}
	}
}

func (i *issuer) run(ctx context.Context) error {
	stale := raftstore.Range{Prefix: challengePrefix} // of an earlier leader
	if _, _, err := i.node.Store.DeleteRange(ctx, stale, raftstore.If(i.held.Fence())); err != nil {
		return fmt.Errorf("deleting the ACME challenges of an earlier leader: %w", err)
	}

	var wg sync.WaitGroup
	defer wg.Wait()

	timer := time.NewTimer(checkEvery)
	defer timer.Stop()

	for {
		timer.Reset(i.startDueOrders(ctx, &wg))
		select {
		case <-timer.C:
		case <-i.wake:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// startDueOrders returns how long it is until the next.
func (i *issuer) startDueOrders(ctx context.Context, wg *sync.WaitGroup) (wait time.Duration) {
	i.ordersMu.Lock()
	defer i.ordersMu.Unlock()

	// Two orders for the same hosts at once would not see each other in the log of issues.
	wait, busy := checkEvery, [][]string{}
	for _, o := range i.orders {
		if o.isBusy {
			busy = append(busy, o.hosts)
		}
	}

	for secret, o := range i.orders {
		isSame := func(hosts []string) bool { return slices.Equal(hosts, o.hosts) }
		switch left := time.Until(o.due); {
		case o.isBusy || o.hosts == nil:
		case left > 0:
			wait = min(wait, left)
		case len(busy) < ordersAtOnce && !slices.ContainsFunc(busy, isSame):
			hosts := o.hosts
			o.isBusy = true
			o.due = time.Now()
			busy = append(busy, hosts)

			wg.Go(func() {
				var renewal time.Time
				err := retry.CatchPanic(func() (err error) {
					renewal, err = i.ensureCertificate(ctx, secret, hosts)
					return err
				})
				if ctx.Err() == nil {
					i.finishOrder(secret, o, renewal, err)
				}
			})
		}
	}

	return wait
}

func (i *issuer) finishOrder(secret string, o *order, renewal time.Time, err error) {
	i.ordersMu.Lock()
	defer i.ordersMu.Unlock()

	o.isBusy, o.problem = false, ""
	switch postponed, isPostponed := errors.AsType[*postponedError](err); {
	case err == nil:
		o.backoff.Reset()
	case isPostponed:
		o.problem = err.Error()
		renewal = time.Now().Add(min(time.Until(postponed.until), checkEvery)) // the clock may be corrected
	default:
		o.problem = err.Error()
		renewal = time.Now().Add(o.backoff.Next())
		if errors.Is(err, state.ErrSecretLocked) { // the CA was not asked
			renewal = time.Now().Add(5 * retryInterval)
		}
		i.ordersFailed.Add(1)
		i.log.Warn("no certificate", "secret", secret, "error", err)
	}

	if !o.due.IsZero() { // otherwise it has changed meanwhile
		o.due = renewal
	}

	chans.Signal(i.wake)
	chans.Signal(i.synced)
}

// ensureCertificate orders a certificate unless the Secret has a good one, and returns when that is to be renewed.
func (i *issuer) ensureCertificate(ctx context.Context, key string, hosts []string) (renewal time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, orderTimeout)
	defer cancel()

	row, err := i.node.Secrets.Get(ctx, key)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return renewal, fmt.Errorf("reading the Secret: %w", err)
	}

	secret := row.Value
	renewal = findRenewal(secret, hosts)
	switch issuedBy := secret.Annotations[AnnotationIssuedBy]; {
	case err == nil && issuedBy == "" && renewal.IsZero():
		return renewal, fmt.Errorf("it does not cover %v, and is not replaced without the annotation %s",
			hosts, AnnotationIssuedBy)
	case err == nil && issuedBy == "": // somebody else renews it
		return time.Now().Add(24 * time.Hour), nil
	case issuedBy == i.ACME.Directory && time.Now().Before(renewal):
		return renewal, nil
	}

	if err := i.checkReissue(ctx, key, hosts); err != nil {
		return renewal, err
	}

	chain, private, err := i.orderCertificate(ctx, hosts)
	if err != nil {
		return renewal, err
	}
	if row.Revision == 0 {
		secret = state.Secret{Type: "kubernetes.io/tls", Annotations: map[string]string{}}
	}

	secret.Annotations[AnnotationIssuedBy] = i.ACME.Directory
	secret.Data = map[string][]byte{"tls.crt": chain, "tls.key": private}

	renewal = findRenewal(secret, hosts)
	if !time.Now().Before(renewal) { // it would be ordered again at once, and for ever
		return renewal, errors.New("the CA's certificate does not fit the order, or this node's clock is ahead")
	}

	if err := i.recordIssue(ctx, hosts, issue{time.Now(), key, renewal}); err != nil {
		return renewal, err
	}

	_, err = i.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		now, _ := i.node.Secrets.GetTx(tx, key)
		if now.Revision != 0 && now.Value.Annotations[AnnotationIssuedBy] == "" {
			return errors.New("somebody else has put it meanwhile")
		}
		return i.node.Secrets.PutTx(tx, key, secret)
	}, raftstore.If(i.held.Fence()))

	if err != nil {
		return renewal, fmt.Errorf("storing the certificate: %w", err)
	}

	i.issued.Add(1)
	i.log.Info("certificate issued", "secret", key, "hosts", hosts, "renewal", renewal)
	return renewal, nil
}

// findRenewal returns the end of two thirds of the life of a Secret's certificate, or zero if it has none for all
// hosts.
func findRenewal(s state.Secret, hosts []string) time.Time {
	pair, err := tls.X509KeyPair(s.Data["tls.crt"], s.Data["tls.key"])
	if err != nil {
		return time.Time{}
	}
	leaf, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil || slices.ContainsFunc(hosts, func(host string) bool { return leaf.VerifyHostname(host) != nil }) {
		return time.Time{}
	}
	return leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 3)
}
