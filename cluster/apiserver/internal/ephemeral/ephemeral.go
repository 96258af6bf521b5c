// Package ephemeral creates the claims of ephemeral volumes for the pods that the API has admitted. It posts them as
// Kubernetes' controller does, so they pass admission and are charged to quotas like any claim. Package workload
// deletes them.
package ephemeral

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Config is what [Config.Run] needs. All fields are required.
type Config struct {
	Registry *registry.Registry
	Store    *raftstore.Store
	Types    kube.Catalog
	Pods     *workload.Pods
	Logger   *slog.Logger
}

// maxPostsPerNamespace bounds the claims that are with the webhooks at a time. It is for each namespace, so that a
// webhook that hangs holds up only the namespaces that it selects.
const maxPostsPerNamespace = 4

// controller has a goroutine for each pod that waits for its claims.
type controller struct {
	Config
	workers sync.WaitGroup

	mu         sync.Mutex
	namespaces map[string]*namespace // those with a waiting pod
}

type namespace struct {
	slots   chan struct{}
	waiting map[string]chan struct{} // by the pod's name, under the controller's mu: signals a change of its row
}

// Run works until ctx ends or its watch fails. Run on one server at a time; a second one does no harm.
func (cfg Config) Run(ctx context.Context) error {
	c := &controller{Config: cfg, namespaces: map[string]*namespace{}}
	defer c.workers.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for ev, err := range c.Store.Watch(ctx, raftstore.Range{Prefix: keys.Pods}, raftstore.Local()) {
		if err != nil {
			return err
		}
		if ev.Op == clusterparts.Put && keys.MayMention(ev.Value.Value, "admitClaims") {
			c.enqueue(ctx, kube.ParseName(ev.Key[len(keys.Pods):]))
		}
	}

	return clusterparts.ErrWatchEnded
}

func (c *controller) enqueue(ctx context.Context, pod kube.Name) {
	c.mu.Lock()
	defer c.mu.Unlock()

	n := c.namespaces[pod.Namespace]
	if n == nil {
		n = &namespace{slots: make(chan struct{}, maxPostsPerNamespace), waiting: map[string]chan struct{}{}}
		c.namespaces[pod.Namespace] = n
	}

	if changed := n.waiting[pod.Name]; changed != nil {
		chans.Signal(changed)
		return
	}

	changed := make(chan struct{}, 1)
	n.waiting[pod.Name] = changed
	c.workers.Go(func() { c.work(ctx, n, pod, changed) })
}

// work follows a pod until it has a node. A claim may be refused, or be deleted, at any time before that.
func (c *controller) work(ctx context.Context, n *namespace, pod kube.Name, changed chan struct{}) {
	for pause := (retry.Backoff{First: 100 * time.Millisecond, Max: 10 * time.Second}); ctx.Err() == nil; {
		row, err := c.Pods.Get(ctx, pod.String(), raftstore.Local())
		if err != nil || !row.Value.AdmitClaims || !row.Value.AwaitsClaims() {
			if c.dequeueUnlessChanged(n, pod, changed) {
				return
			}
			continue
		}

		err = retry.CatchPanic(func() error { return c.createClaims(ctx, n, &row.Value) })
		if err != nil && ctx.Err() == nil {
			c.Logger.Warn("creating the claims of a pod has failed, and is repeated", "pod", row.Key, "error", err)
		}

		retry.Sleep(ctx, pause.Next())
	}
}

func (c *controller) dequeueUnlessChanged(n *namespace, pod kube.Name, changed chan struct{}) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	select {
	case <-changed:
		return false
	default:
	}

	delete(n.waiting, pod.Name)
	if len(n.waiting) == 0 {
		delete(c.namespaces, pod.Namespace)
	}

	return true
}

// createClaims posts the pod's missing claims. A refusal becomes the pod's message.
func (c *controller) createClaims(ctx context.Context, n *namespace, p *workload.Pod) error {
	for _, claim := range p.EphemeralClaims() {
		if _, err := c.Store.Get(ctx, keys.Claims+claim.Key(), raftstore.Local()); err == nil {
			continue
		}

		select {
		case n.slots <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}

		refusal := retry.CatchPanic(func() error { return c.postClaim(ctx, p, claim) })
		<-n.slots
		if refusal != nil && !apierrors.IsAlreadyExists(refusal) {
			return c.showRefusal(ctx, p, claim, refusal)
		}
	}

	return nil
}

func (c *controller) postClaim(ctx context.Context, p *workload.Pod, claim workload.Claim) error {
	entry, err := c.Registry.Get(ctx, c.Types.Kind("", "Pod"), kube.ParseName(p.Key()))
	if err != nil {
		return err
	}

	object := draftClaim(kube.As[corev1.Pod](entry.Object()), claim.Name)
	if object == nil {
		return errors.New("the pod's spec has no template for it")
	}

	claimType := c.Types.Kind("", "PersistentVolumeClaim")
	if _, err := claimType.Normalize(object); err != nil {
		return err
	}

	asController := kube.Options{User: admission.Controller("ephemeral-volume-controller"), Draft: object.DeepCopy()}
	_, err = c.Registry.Post(ctx, claimType, object, asController)
	return err
}

// draftClaim returns nil unless the pod has an ephemeral volume whose claim has that name.
func draftClaim(pod *corev1.Pod, name string) *kube.Object {
	for _, v := range pod.Spec.Volumes {
		if v.Ephemeral == nil || v.Ephemeral.VolumeClaimTemplate == nil || pod.Name+"-"+v.Name != name {
			continue
		}

		template := v.Ephemeral.VolumeClaimTemplate
		owner := metav1.NewControllerRef(pod, corev1.SchemeGroupVersion.WithKind("Pod"))
		return kube.From(&corev1.PersistentVolumeClaim{
			TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "PersistentVolumeClaim"},
			ObjectMeta: metav1.ObjectMeta{
				Namespace:       pod.Namespace,
				Name:            name,
				Labels:          template.Labels,
				Annotations:     template.Annotations,
				OwnerReferences: []metav1.OwnerReference{*owner},
			},
			Spec: template.Spec,
		})
	}

	return nil
}

func (c *controller) showRefusal(ctx context.Context, p *workload.Pod, claim workload.Claim, refusal error) error {
	message := keys.UncreatedClaimMessage(claim.Key(), fmt.Sprintf("%.1000s", kube.StatusOf(refusal).Message))
	if message == p.Status.Message || ctx.Err() != nil {
		return nil
	}

	_, err := c.Pods.Report(ctx, p, func(s *workload.PodStatus) { s.Cause, s.Message = cause.ClaimNotCreated, message })
	if errors.Is(err, workload.ErrMoved) {
		return nil
	}

	return err
}
