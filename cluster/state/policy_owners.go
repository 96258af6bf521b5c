package state

import (
	"reflect"
	"strings"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

func checkPolicyOwner(object, owner string) error {
	if len(owner) > 1024 || !utf8.ValidString(owner) {
		return &clusterparts.FieldError{Object: object, Path: "Owner", Reason: "must be at most 1024 bytes of UTF-8"}
	}
	return nil
}

// defaultPodSelector makes a policy without a selector apply to the pod that owns the policy. p may be nil.
func (f tableFactory) defaultPodSelector(tx *raftstore.Tx, key string, p *netpolicy.NetworkPolicy) error {
	if p == nil {
		return nil
	}
	if err := checkPolicyOwner("NetworkPolicy "+key, p.Owner); err != nil {
		return err
	}

	pod, isOfPod := strings.CutPrefix(p.Owner, schema.Pods)
	if !isOfPod || p.PodSelector != nil {
		return nil
	}

	if namespace, _, _ := strings.Cut(key, "/"); !strings.HasPrefix(pod, namespace+"/") {
		return &clusterparts.FieldError{
			Object: "NetworkPolicy " + key,
			Path:   "Owner",
			Reason: "is a pod of another namespace, which the policy cannot select",
		}
	}

	subject, err := f.selectPodTx(tx, pod)
	p.PodSelector = subject.Pods
	return err
}

// defaultSubject is defaultPodSelector for a cluster policy.
func (f tableFactory) defaultSubject(tx *raftstore.Tx, key string, p *netpolicy.ClusterPolicy) (err error) {
	if p == nil {
		return nil
	}
	if err := checkPolicyOwner("ClusterPolicy "+key, p.Owner); err != nil {
		return err
	}

	if pod, isOfPod := strings.CutPrefix(p.Owner, schema.Pods); isOfPod && reflect.ValueOf(p.Subject).IsZero() {
		p.Subject, err = f.selectPodTx(tx, pod)
	}

	return err
}

func (f tableFactory) selectPodTx(tx *raftstore.Tx, key string) (netpolicy.ClusterPeer, error) {
	labels, err := f.pods.IdentifyTx(tx, key)
	if err != nil {
		return netpolicy.ClusterPeer{}, err
	}

	namespace, _, _ := strings.Cut(key, "/")
	return selectPods(namespace, labels)
}

func selectPods(namespace string, labels clusterparts.Labels) (peer netpolicy.ClusterPeer, err error) {
	peer.Namespaces, err = clusterparts.NewSelector(clusterparts.Labels{clusterparts.LabelNamespaceName: namespace})
	if err == nil {
		peer.Pods, err = clusterparts.NewSelector(labels)
	}
	return peer, err
}
