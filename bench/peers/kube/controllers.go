package main

import (
	"context"
	"errors"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	autoscaling "k8s.io/api/autoscaling/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	appsclient "k8s.io/client-go/kubernetes/typed/apps/v1"
	scalefake "k8s.io/client-go/scale/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/util/flowcontrol"
	"k8s.io/kubernetes/pkg/controller/cronjob"
	"k8s.io/kubernetes/pkg/controller/daemon"
	"k8s.io/kubernetes/pkg/controller/deployment"
	"k8s.io/kubernetes/pkg/controller/disruption"
	"k8s.io/kubernetes/pkg/controller/job"
	"k8s.io/kubernetes/pkg/controller/podautoscaler"
	"k8s.io/kubernetes/pkg/controller/podautoscaler/metrics"
	"k8s.io/kubernetes/pkg/controller/replicaset"
	"k8s.io/kubernetes/pkg/controller/statefulset"
)

type runnable interface {
	Run(ctx context.Context, workers int)
}

// startControllers runs the controllers that a kind needs, with kube-controller-manager's defaults, until ctx ends.
func (s *scenario) startControllers(ctx context.Context) {
	client := s.api.client
	known := informers.NewSharedInformerFactory(client, 0)
	core, apps, batch := known.Core().V1(), known.Apps().V1(), known.Batch().V1()
	mapper := meta.NewDefaultRESTMapper([]schema.GroupVersion{{Group: "apps", Version: "v1"}})
	mapper.Add(schema.GroupVersionKind{Group: "apps", Version: "v1", Kind: "Deployment"}, meta.RESTScopeNamespace)

	budgets := func() runnable {
		return disruption.NewDisruptionController(ctx, core.Pods(), known.Policy().V1().PodDisruptionBudgets(),
			core.ReplicationControllers(), apps.ReplicaSets(), apps.Deployments(), apps.StatefulSets(), client, mapper,
			s.scaleClient(ctx),
			client.Discovery())
	}

	var all []runnable
	switch s.kind {
	case "Deployment":
		all = append(all, budgets(),
			mustGet(deployment.NewDeploymentController(ctx, apps.Deployments(), apps.ReplicaSets(), core.Pods(),
				patientClient{client})),
			replicaset.NewReplicaSetController(ctx, apps.ReplicaSets(), core.Pods(), client, replicaset.BurstReplicas),
			podautoscaler.NewHorizontalController(ctx, client.CoreV1(), s.scaleClient(ctx), client.AutoscalingV2(),
				mapper, s,
				known.Autoscaling().V2().HorizontalPodAutoscalers(), core.Pods(), 15*time.Second, 5*time.Minute, 0.1,
				5*time.Minute, 30*time.Second))
	case "StatefulSet":
		all = append(all, budgets(),
			statefulset.NewStatefulSetController(ctx, core.Pods(), apps.StatefulSets(), core.PersistentVolumeClaims(),
				apps.ControllerRevisions(), client))
	case "DaemonSet":
		noBackoff := flowcontrol.NewBackOff(time.Millisecond, time.Millisecond)
		all = append(all, mustGet(daemon.NewDaemonSetsController(ctx, apps.DaemonSets(), apps.ControllerRevisions(),
			core.Pods(), core.Nodes(), client, noBackoff)))
	default:
		all = append(all, mustGet(job.NewController(ctx, client, core.Pods(), batch.Jobs(), nil, nil)),
			mustGet(cronjob.NewControllerV2(ctx, batch.Jobs(), batch.CronJobs(), client)))
	}

	known.Start(ctx.Done())
	for _, c := range all {
		go c.Run(ctx, 1)
	}
}

// patientClient waits after each update of a ReplicaSet until its status has caught up. From a stale one, a Deployment
// sometimes takes too many pods.
type (
	patientClient      struct{ kubernetes.Interface }
	patientApps        struct{ appsclient.AppsV1Interface }
	patientReplicaSets struct{ appsclient.ReplicaSetInterface }
)

func (c patientClient) AppsV1() appsclient.AppsV1Interface { return patientApps{c.Interface.AppsV1()} }

func (c patientApps) ReplicaSets(namespace string) appsclient.ReplicaSetInterface {
	return patientReplicaSets{c.AppsV1Interface.ReplicaSets(namespace)}
}

func (c patientReplicaSets) Update(
	ctx context.Context, set *appsv1.ReplicaSet, opts metav1.UpdateOptions,
) (*appsv1.ReplicaSet, error) {
	defer time.Sleep(time.Microsecond)
	return c.ReplicaSetInterface.Update(ctx, set, opts)
}

// scaleClient serves the scale subresource of the scenario's Deployment.
func (s *scenario) scaleClient(ctx context.Context) *scalefake.FakeScaleClient {
	c, deployments := &scalefake.FakeScaleClient{}, s.api.client.AppsV1().Deployments(metav1.NamespaceDefault)
	c.AddReactor("*", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
		d, err := deployments.Get(ctx, workloadName, metav1.GetOptions{})
		if update, ok := a.(clienttesting.UpdateAction); ok && err == nil {
			d.Spec.Replicas = &update.GetObject().(*autoscaling.Scale).Spec.Replicas
			d, err = deployments.Update(ctx, d, metav1.UpdateOptions{})
		}

		if err != nil {
			return true, nil, err
		}

		return true, &autoscaling.Scale{
			ObjectMeta: metav1.ObjectMeta{Namespace: d.Namespace, Name: d.Name},
			Spec:       autoscaling.ScaleSpec{Replicas: *d.Spec.Replicas},
			Status: autoscaling.ScaleStatus{
				Replicas: d.Status.Replicas,
				Selector: metav1.FormatLabelSelector(d.Spec.Selector),
			},
		}, nil
	})

	return c
}

var errNoMetric = errors.New("no such metric")

// podMetrics gives each running pod the load of its state, "ready" or "unready", times scale.
func (s *scenario) podMetrics(metric string, scale int64) (metrics.PodMetricsInfo, time.Time, error) {
	all := metrics.PodMetricsInfo{}
	for _, p := range s.listPods() {
		state := map[bool]string{true: " ready", false: " unready"}[isReady(&p)]
		if value, ok := s.load[metric+state]; ok && p.Status.Phase == v1.PodRunning {
			all[p.Name] = metrics.PodMetric{Timestamp: time.Now(), Value: value * scale}
		}
	}

	if len(all) == 0 {
		return nil, time.Time{}, errNoMetric
	}

	return all, time.Now(), nil
}

func (s *scenario) GetResourceMetric(
	_ context.Context, name v1.ResourceName, _ string, _ labels.Selector, _ string,
) (metrics.PodMetricsInfo, time.Time, error) {
	return s.podMetrics(string(name), 1) // the load is in millicores
}

func (s *scenario) GetRawMetric(name, _ string, _, _ labels.Selector) (metrics.PodMetricsInfo, time.Time, error) {
	return s.podMetrics(name, 1000)
}

func (s *scenario) GetObjectMetric(
	name, _ string, _ *autoscalingv2.CrossVersionObjectReference, _ labels.Selector,
) (int64, time.Time, error) {
	value, ok := s.load[name]
	if !ok {
		return 0, time.Time{}, errNoMetric
	}
	return value * 1000, time.Now(), nil
}

func (s *scenario) GetExternalMetric(name, _ string, _ labels.Selector) ([]int64, time.Time, error) {
	value, at, err := s.GetObjectMetric(name, "", nil, nil)
	return []int64{value}, at, err
}
