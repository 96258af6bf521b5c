package aggregator

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/inprocess"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/supervise"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	checkInterval    = 15 * time.Second // of a backend that is available
	checkTimeout     = 5 * time.Second
	describeInterval = time.Minute
)

// CheckServices keeps asking each extension server for its discovery and its OpenAPI, until ctx ends or something
// fails. It runs on each server.
func (a *Aggregator) CheckServices(ctx context.Context) error {
	checks := supervise.Group{Failed: a.logFailure}
	defer checks.Stop()

	return a.Registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		t, err := a.table(ctx)
		if err != nil {
			return nil, err
		}

		wanted := map[string]supervise.Task{}
		for _, r := range t.all {
			wanted[r.id] = func(ctx context.Context) error { return a.keepChecking(ctx, r.backend) }
			if r.isAvailable() && !r.checked.Load().isPassed() { // the leader has seen it come up
				chans.Signal(r.recheck)
			}
		}

		checks.Keep(ctx, wanted)
		return []*kube.View{a.own.View}, nil
	})
}

func (a *Aggregator) keepChecking(ctx context.Context, b *backend) error {
	var described time.Time
	afterFailure := retry.Backoff{First: 250 * time.Millisecond, Max: 5 * time.Second}
	for {
		result := a.checkBackend(ctx, b)
		if ctx.Err() != nil {
			return ctx.Err()
		}

		b.checked.Store(result)
		pause := checkInterval
		if result.isPassed() {
			afterFailure.Reset()
		} else {
			b.closeIdle()
			pause, described = afterFailure.Next(), time.Time{}
		}

		if err := a.publishAvailability(ctx, b, result.availability); err != nil {
			return err
		}

		if result.isPassed() && time.Since(described) >= describeInterval {
			described = time.Now()
			if err := b.fetchOpenAPI(ctx); err != nil {
				a.Logger.Debug("the OpenAPI of an extension server is not merged", "apiservice", b.name, "error", err)
			}
		}

		select {
		case <-time.After(pause):
		case <-b.recheck:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (a *Aggregator) checkBackend(ctx context.Context, b *backend) *check {
	earlier := b.checked.Load()
	result := &check{resources: earlier.resources, isStale: true}
	if b.fault != nil {
		result.availability = availability(false, "Invalid", "%v", b.fault)
		return result
	}

	answer, err := b.fetchDiscovery(ctx)
	if err != nil && earlier.isPassed() { // one endpoint of several may just have gone
		answer, err = b.fetchDiscovery(ctx)
	}
	if err != nil {
		result.availability = a.explainFailure(ctx, b, err)
		return result
	}

	var list metav1.APIResourceList
	if json.Unmarshal(answer.Body, &list) == nil {
		result.resources, result.isStale = describeResources(b.version, list.APIResources), false
	}

	result.availability = availability(true, "Passed", "all checks passed")
	return result
}

func (b *backend) fetchDiscovery(ctx context.Context) (*inprocess.Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	return b.sendAfresh(ctx, inprocess.Call{Path: inprocess.Path(b.version, "")})
}

// sendAfresh uses a new connection, since an old one may lead to a pod that is no longer an endpoint of the service.
func (b *backend) sendAfresh(ctx context.Context, call inprocess.Call) (*inprocess.Answer, error) {
	certificate, err := b.frontProxy.clientCertificate(ctx)
	if err != nil {
		return nil, err
	}

	transport, err := b.newTransport(certificate)
	if err != nil {
		return nil, err
	}
	defer transport.CloseIdleConnections()

	client := inprocess.Client{
		User: kube.User{Name: "system:kube-aggregator", Groups: []string{authn.Masters, authn.Authenticated}},
		Handler: func(w http.ResponseWriter, r *http.Request, q *kube.Request) error {
			return b.forward(w, r, q, transport)
		},
	}

	return client.Send(ctx, call)
}

// explainFailure looks for a cause in the service and its endpoints.
func (a *Aggregator) explainFailure(ctx context.Context, b *backend, failure error) condition {
	named := fmt.Sprintf("service/%s in %q", b.service.Name, b.service.Namespace)
	unanswered := availability(false, "FailedDiscoveryCheck", "failing or missing response from https://%s/apis/%s: %v",
		b.address(), b.version, failure)

	e, err := a.Registry.Read(ctx, a.Types.Kind("", "Service").View, b.service)
	if err != nil {
		return availability(false, "ServiceAccessError", "%s cannot be checked due to: %v", named, err)
	}
	if e == nil {
		return availability(false, "ServiceNotFound", "%s is not present", named)
	}

	spec := kube.Typed[corev1.Service](e).Spec
	if spec.Type == corev1.ServiceTypeExternalName {
		return unanswered
	}

	i := slices.IndexFunc(spec.Ports, func(p corev1.ServicePort) bool { return p.Port == b.port })
	if i < 0 {
		return availability(false, "ServicePortError", "%s is not listening on port %d", named, b.port)
	}

	all, err := a.Registry.List(ctx, a.Types.Kind(discoveryv1.GroupName, "EndpointSlice").View, b.service.Namespace)
	all = slices.DeleteFunc(all, func(e *kube.Entry) bool {
		return e.Meta.Labels[discoveryv1.LabelServiceName] != b.service.Name
	})

	port := spec.Ports[i].Name
	switch {
	case err != nil:
		return availability(false, "EndpointsAccessError", "%s cannot be checked due to: %v", named, err)
	case len(all) == 0:
		return availability(false, "EndpointsNotFound", "cannot find endpointslices for %s", named)
	case !slices.ContainsFunc(all, func(e *kube.Entry) bool { return hasReadyEndpoint(e, port) }):
		return availability(false, "MissingEndpoints", "endpointslices for %s have no addresses with port name %q",
			named, port)
	}

	return unanswered
}

func hasReadyEndpoint(e *kube.Entry, port string) bool {
	slice := kube.Typed[discoveryv1.EndpointSlice](e)
	isPort := func(p discoveryv1.EndpointPort) bool {
		return p.Name == nil && port == "" || p.Name != nil && *p.Name == port
	}
	isReady := func(e discoveryv1.Endpoint) bool { return e.Conditions.Ready == nil || *e.Conditions.Ready }
	return slices.ContainsFunc(slice.Ports, isPort) && slices.ContainsFunc(slice.Endpoints, isReady)
}

// publishAvailability writes the status if this server leads, and the APIService is still that of the backend.
func (a *Aggregator) publishAvailability(ctx context.Context, b *backend, c condition) error {
	if !a.IsLeading() {
		return nil
	}

	t, err := a.table(ctx)
	if err != nil {
		return err
	}

	i := slices.IndexFunc(t.all, func(r route) bool { return r.backend == b })
	if i < 0 || availabilityOf(t.all[i].object) == c {
		return nil
	}

	opts := kube.Options{Subresource: "status"}
	_, err = a.Registry.Update(ctx, a.own, kube.Name{Name: b.name}, opts, func(o *kube.Object) error {
		o.SetUID(t.all[i].object.UID)
		setAvailability(o, c)
		return nil
	})
	if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
		return fmt.Errorf("writing the status: %w", err)
	}

	return nil
}
