package main

import (
	"context"
	"slices"
	"testing/synctest"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/informers"
	metadatafake "k8s.io/client-go/metadata/fake"
	clienttesting "k8s.io/client-go/testing"
	"k8s.io/client-go/util/flowcontrol"
	"k8s.io/kubernetes/pkg/controller/cronjob"
	"k8s.io/kubernetes/pkg/controller/daemon"
	"k8s.io/kubernetes/pkg/controller/deployment"
	"k8s.io/kubernetes/pkg/controller/garbagecollector"
	"k8s.io/kubernetes/pkg/controller/job"
	"k8s.io/kubernetes/pkg/controller/replicaset"
	"k8s.io/kubernetes/pkg/controller/replication"
	"k8s.io/kubernetes/pkg/controller/statefulset"
)

const onlyNode = "n1"

// startControllers runs Kubernetes' controllers of all sets and its garbage collector, until ctx ends.
func (s *admittingServer) startControllers(ctx context.Context) {
	client := s.client
	mustGet(client.CoreV1().Nodes().Create(ctx, &v1.Node{ObjectMeta: metav1.ObjectMeta{Name: onlyNode}},
		metav1.CreateOptions{}))

	known := informers.NewSharedInformerFactory(client, 0)
	core, apps, batch := known.Core().V1(), known.Apps().V1(), known.Batch().V1()
	noBackoff := flowcontrol.NewBackOff(time.Millisecond, time.Millisecond)

	all := []runnable{
		mustGet(deployment.NewDeploymentController(ctx, apps.Deployments(), apps.ReplicaSets(), core.Pods(),
			patientClient{client})),
		replicaset.NewReplicaSetController(ctx, apps.ReplicaSets(), core.Pods(), client, replicaset.BurstReplicas),
		replication.NewReplicationManager(ctx, core.Pods(), core.ReplicationControllers(), client,
			replication.BurstReplicas),
		statefulset.NewStatefulSetController(ctx, core.Pods(), apps.StatefulSets(), core.PersistentVolumeClaims(),
			apps.ControllerRevisions(), client),
		mustGet(daemon.NewDaemonSetsController(ctx, apps.DaemonSets(), apps.ControllerRevisions(), core.Pods(),
			core.Nodes(), client, noBackoff)),
		mustGet(job.NewController(ctx, client, core.Pods(), batch.Jobs(), nil, nil)),
		mustGet(cronjob.NewControllerV2(ctx, batch.Jobs(), batch.CronJobs(), client)),
	}

	known.Start(ctx.Done())
	for _, c := range all {
		go c.Run(ctx, 1)
	}

	started := make(chan struct{})
	close(started)
	kinds := newServedKinds()
	collector := mustGet(garbagecollector.NewGarbageCollector(ctx, client, s.metadataClient(), kinds, nil, known,
		started))

	go collector.Run(ctx, 1, time.Second)
	go collector.Sync(ctx, kinds, time.Hour)
	go s.runKubelet(ctx)
	time.Sleep(5 * time.Second)
}

// servedKinds tells the garbage collector of historyKinds.
type servedKinds struct {
	meta.RESTMapper
	discovery.ServerResourcesInterface // the collector calls only ServerPreferredResources
}

func newServedKinds() servedKinds {
	mapper := meta.NewDefaultRESTMapper(nil)
	for kind := range historyKinds {
		mapper.Add(versionedKind(kind), meta.RESTScopeNamespace)
	}
	return servedKinds{RESTMapper: mapper}
}

func (servedKinds) Reset() {}

func (servedKinds) ServerPreferredResources() (all []*metav1.APIResourceList, _ error) {
	for kind, version := range historyKinds {
		resource := metav1.APIResource{Name: resourceOfKind(kind).Resource, Verbs: []string{"delete", "list", "watch"}}
		all = append(all, &metav1.APIResourceList{GroupVersion: version, APIResources: []metav1.APIResource{resource}})
	}
	return all, nil
}

func (s *admittingServer) metadataClient() *metadatafake.FakeMetadataClient {
	c := &metadatafake.FakeMetadataClient{}
	c.AddReactor("*", "*", func(a clienttesting.Action) (bool, runtime.Object, error) {
		o, err := s.request(a)
		if err != nil || o == nil {
			return true, nil, err
		}
		return true, meta.AsPartialObjectMetadata(o.(metav1.Object)), nil
	})

	return c
}

// runKubelet is a stand-in for the scheduler and a kubelet. It starts one pod a second, so all pods differ in age.
func (s *admittingServer) runKubelet(ctx context.Context) {
	pods := resourceOfKind("Pod")
	changes := mustGet(s.Watch(pods, ""))
	context.AfterFunc(ctx, changes.Stop)

	for change := range changes.ResultChan() {
		p := change.Object.(*v1.Pod)
		if p.Status.Phase == v1.PodPending {
			time.Sleep(time.Second)
		}

		time.Sleep(time.Millisecond)
		s.advancePod(pods, p.Name)
	}
}

func (s *admittingServer) advancePod(pods schema.GroupVersionResource, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	o, err := s.Get(pods, metav1.NamespaceDefault, name)
	if err != nil {
		return
	}

	p, now := o.(*v1.Pod), metav1.Now().Rfc3339Copy()
	switch {
	case p.DeletionTimestamp != nil && p.Status.Phase != v1.PodFailed:
		p.Status.Phase, p.Status.Conditions = v1.PodFailed, nil
	case p.Status.Phase == v1.PodPending:
		p.Spec.NodeName, p.Status.Phase = onlyNode, v1.PodRunning
		p.Status.Conditions = []v1.PodCondition{{Type: v1.PodReady, Status: v1.ConditionTrue, LastTransitionTime: now}}
	default:
		return
	}

	p.ResourceVersion = s.nextSerial()
	must(s.ObjectTracker.Update(pods, p, p.Namespace))
	if p.DeletionTimestamp != nil && isRemovable(p) {
		must(s.ObjectTracker.Delete(pods, p.Namespace, name))
	}
}

var setKinds = []string{
	"Deployment", "ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "Job", "CronJob",
}

// comeToRest takes more than a minute, so that a CronJob's time comes. The controllers watch neither quotas nor
// admission, and their backoff grows to many minutes, so comeToRest has them look at each set again.
func (s *admittingServer) comeToRest(ctx context.Context) {
	for range 6 {
		time.Sleep(12 * time.Second)
		synctest.Wait()
		s.releaseClaims(ctx)

		for _, kind := range setKinds {
			s.resyncKind(kind)
		}
	}

	time.Sleep(12 * time.Second)
	synctest.Wait()
}

func (s *admittingServer) resyncKind(kind string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.listKind(kind) {
		must(s.ObjectTracker.Update(resourceOfKind(kind), o, metav1.NamespaceDefault))
	}
}

// releaseClaims is a stand-in for the controller that keeps a deleted claim while a pod has it.
func (s *admittingServer) releaseClaims(ctx context.Context) {
	used := map[string]bool{}
	for _, o := range s.listKind("Pod") {
		for _, volume := range o.(*v1.Pod).Spec.Volumes {
			used[volume.PersistentVolumeClaim.ClaimName] = true
		}
	}

	for _, o := range s.listKind("PersistentVolumeClaim") {
		c := o.(*v1.PersistentVolumeClaim)
		if c.DeletionTimestamp != nil && !used[c.Name] {
			c.Finalizers = slices.DeleteFunc(c.Finalizers, func(f string) bool { return f == claimProtection })
			mustGet(s.client.CoreV1().PersistentVolumeClaims(c.Namespace).Update(ctx, c, metav1.UpdateOptions{}))
		}
	}
}
