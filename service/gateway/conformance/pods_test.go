package conformance

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"sync"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
)

const sliceManager = "endpointslice-controller.k8s.io"

// podRunner stands in for the controllers and the kubelet: a Deployment gets pods, each an echo server on a loopback
// address of its own, and a Service with a selector gets an EndpointSlice. Only readLog may be called concurrently.
type podRunner struct {
	store    *store
	lastAddr netip.Addr

	mu      sync.Mutex
	running map[objectKey]*echoPod
}

func newPodRunner(s *store, addresses netip.Prefix) *podRunner {
	return &podRunner{store: s, lastAddr: addresses.Addr(), running: map[objectKey]*echoPod{}}
}

func (p *podRunner) syncPods() error {
	wanted := map[objectKey]bool{}
	for _, o := range p.store.list("Deployment") {
		replicas, ok := field[any](o.Object, "spec", "replicas").(int64)
		if !ok {
			replicas = 1
		}

		for i := range replicas {
			// The suite knows a pod by the start of its name, and takes the last two parts for the template's hash and
			// a suffix.
			key := objectKey{"Pod", o.GetNamespace(), fmt.Sprintf("%s-r%s-%d", o.GetName(), o.GetResourceVersion(), i)}
			wanted[key] = true
			if p.running[key] != nil {
				continue
			}
			// A pod waits until what it mounts has been created.
			if err := p.startPod(key, o); err != nil && !apierrors.IsNotFound(err) {
				return fmt.Errorf("starting %v: %w", key, err)
			}
		}
	}

	for key := range p.running {
		if !wanted[key] {
			p.stopPod(key)
		}
	}

	return nil
}

func (p *podRunner) startPod(key objectKey, owner *object) error {
	deployment, err := fromObject[appsv1.Deployment](owner)
	if err != nil {
		return err
	}

	template := deployment.Spec.Template
	files, err := p.readMounts(key.namespace, template.Spec)
	if err != nil {
		return err
	}

	p.lastAddr = p.lastAddr.Next()
	pod := &corev1.Pod{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		ObjectMeta: metav1.ObjectMeta{Namespace: key.namespace, Name: key.name, Labels: template.Labels},
		Spec:       template.Spec,
		Status: corev1.PodStatus{
			Phase:      corev1.PodRunning,
			PodIP:      p.lastAddr.String(),
			PodIPs:     []corev1.PodIP{{IP: p.lastAddr.String()}},
			Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}},
		},
	}

	echo, err := startEchoPod(pod, files)
	if err != nil {
		return err
	}

	p.mu.Lock()
	p.running[key] = echo
	p.mu.Unlock()

	return p.putObject(pod)
}

func (p *podRunner) stopPod(key objectKey) {
	p.mu.Lock()
	echo := p.running[key]
	delete(p.running, key)
	p.mu.Unlock()
	echo.close()
	p.store.delete(key) // it may have gone with its namespace
}

// readMounts returns the files of a pod's first container by path.
func (p *podRunner) readMounts(namespace string, spec corev1.PodSpec) (map[string][]byte, error) {
	files := map[string][]byte{}
	for _, volume := range spec.Volumes {
		data, items, err := p.readVolume(namespace, volume)
		if err != nil {
			return nil, err
		}

		for _, mount := range spec.Containers[0].VolumeMounts {
			if mount.Name != volume.Name {
				continue
			}

			for _, item := range items {
				files[path.Join(mount.MountPath, item.Path)] = data[item.Key]
			}

			if len(items) == 0 {
				for name, content := range data {
					files[path.Join(mount.MountPath, name)] = content
				}
			}
		}
	}

	return files, nil
}

func (p *podRunner) readVolume(namespace string, volume corev1.Volume) (map[string][]byte, []corev1.KeyToPath, error) {
	switch {
	case volume.Secret != nil:
		o, err := p.store.get(objectKey{"Secret", namespace, volume.Secret.SecretName})
		if err != nil {
			return nil, nil, err
		}
		secret, err := fromObject[corev1.Secret](o)
		return secret.Data, volume.Secret.Items, err
	case volume.ConfigMap != nil:
		o, err := p.store.get(objectKey{"ConfigMap", namespace, volume.ConfigMap.Name})
		if err != nil {
			return nil, nil, err
		}
		data := map[string][]byte{}
		for name, text := range field[map[string]any](o.Object, "data") {
			data[name] = []byte(field[string](text))
		}
		return data, volume.ConfigMap.Items, nil
	}

	return nil, nil, fmt.Errorf("volume %s is neither a Secret nor a ConfigMap", volume.Name)
}

func (p *podRunner) syncEndpointSlices() error {
	wanted, pods := map[objectKey]bool{}, p.store.list("Pod")
	for _, o := range p.store.list("Service") {
		service, err := fromObject[corev1.Service](o)
		if err != nil {
			return err
		}
		if len(service.Spec.Selector) == 0 {
			continue
		}

		slice, err := buildEndpointSlice(service, pods)
		if err != nil {
			return err
		}

		wanted[objectKey{slice.Kind, slice.Namespace, slice.Name}] = true
		if err := p.putObject(slice); err != nil {
			return err
		}
	}

	for _, o := range p.store.list("EndpointSlice") {
		if o.GetLabels()[discoveryv1.LabelManagedBy] == sliceManager && !wanted[keyOf(o)] {
			p.store.delete(keyOf(o)) // it may have gone with its namespace
		}
	}

	return nil
}

func buildEndpointSlice(service *corev1.Service, pods []*object) (*discoveryv1.EndpointSlice, error) {
	slice := &discoveryv1.EndpointSlice{
		TypeMeta: metav1.TypeMeta{APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice"},
		ObjectMeta: metav1.ObjectMeta{Namespace: service.Namespace, Name: service.Name + "-pods",
			Labels: map[string]string{
				discoveryv1.LabelServiceName: service.Name,
				discoveryv1.LabelManagedBy:   sliceManager,
			}},
		AddressType: discoveryv1.AddressTypeIPv4,
	}

	for _, port := range service.Spec.Ports {
		if port.TargetPort.Type == intstr.String {
			return nil, errors.New("no Service of the suite is expected to name its target port: " + service.Name)
		}
		slice.Ports = append(slice.Ports, discoveryv1.EndpointPort{
			Name:        &port.Name,
			Port:        new(cmp.Or(port.TargetPort.IntVal, port.Port)),
			Protocol:    &port.Protocol,
			AppProtocol: port.AppProtocol,
		})
	}

	selector := labels.SelectorFromValidatedSet(service.Spec.Selector)
	for _, pod := range pods {
		if pod.GetNamespace() == service.Namespace && selector.Matches(labels.Set(pod.GetLabels())) {
			slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{
				Addresses: []string{field[string](pod.Object, "status", "podIP")},
				Conditions: discoveryv1.EndpointConditions{
					Ready:       new(true),
					Serving:     new(true),
					Terminating: new(false),
				},
				TargetRef: &corev1.ObjectReference{Kind: "Pod", Namespace: pod.GetNamespace(), Name: pod.GetName()},
			})
		}
	}

	return slice, nil
}

// putObject creates or updates an object.
func (p *podRunner) putObject(typed any) error {
	o, err := toObject(typed)
	if err != nil {
		return err
	}
	if _, err = p.store.update(keyOf(o), func(*object) (*object, error) { return o, nil }); apierrors.IsNotFound(err) {
		_, err = p.store.create(o)
	}
	return err
}

func (p *podRunner) readLog(pod objectKey, since time.Time) string {
	p.mu.Lock()
	echo := p.running[pod]
	p.mu.Unlock()
	if echo == nil {
		return ""
	}
	return echo.readLog(since)
}

func (p *podRunner) close() {
	for key := range p.running {
		p.stopPod(key)
	}
}
