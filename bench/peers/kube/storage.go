package main

import (
	"fmt"

	v1 "k8s.io/api/core/v1"
	storage "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
)

// storage generates three classes, and claims in each namespace: some are bound, others get a volume with their pod or
// wait for one. Claim names are globally unique, because preemption in kube-scheduler 1.37 confuses equal names in
// different namespaces.
func (d *draw) storage() (objects []runtime.Object) {
	class := func(name, provisioner string, mode storage.VolumeBindingMode) *storage.StorageClass {
		return &storage.StorageClass{
			TypeMeta:          metav1.TypeMeta{APIVersion: "storage.k8s.io/v1", Kind: "StorageClass"},
			ObjectMeta:        metav1.ObjectMeta{Name: name},
			Provisioner:       provisioner,
			VolumeBindingMode: &mode,
		}
	}

	made := class("made", driver, storage.VolumeBindingWaitForFirstConsumer)
	if d.chance(50) {
		made.AllowedTopologies = []v1.TopologySelectorTerm{
			{
				MatchLabelExpressions: []v1.TopologySelectorLabelRequirement{
					{Key: v1.LabelTopologyZone, Values: one(d, []string{"a"}, []string{"a", "b"})},
				},
			},
		}
	}

	objects = append(objects,
		made,
		class("there", "kubernetes.io/no-provisioner", storage.VolumeBindingWaitForFirstConsumer),
		class("now", driver, storage.VolumeBindingImmediate),
	)

	// The free volumes of the class without a provisioner.
	for i := range d.IntN(5) {
		v := d.volume(fmt.Sprint("there-", i), "there")
		// The choice between equal sizes would be arbitrary.
		v.Spec.Capacity[v1.ResourceStorage] = resource.MustParse(fmt.Sprint(1+i, "Gi"))
		objects = append(objects, v)
	}

	// The claims.
	for _, ns := range namespaces {
		for i := range 6 {
			if d.chance(8) {
				continue // pods still refer to it
			}

			c := &v1.PersistentVolumeClaim{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "PersistentVolumeClaim"},
				ObjectMeta: metav1.ObjectMeta{Namespace: ns, Name: fmt.Sprint(ns, "-", i)},
				Spec: v1.PersistentVolumeClaimSpec{
					AccessModes: []v1.PersistentVolumeAccessMode{
						one(d, v1.ReadWriteOnce, v1.ReadWriteOnce, v1.ReadWriteOncePod),
					},
					Resources: v1.VolumeResourceRequirements{
						Requests: v1.ResourceList{v1.ResourceStorage: resource.MustParse(one(d, "1Gi", "2Gi"))},
					},
				},
				Status: v1.PersistentVolumeClaimStatus{Phase: v1.ClaimPending}}

			c.UID = types.UID(ns + c.Name)
			c.Spec.StorageClassName = new(one(d, "made", "there", "there", "now"))

			// Most claims are bound already, each to a volume of its own.
			if *c.Spec.StorageClassName != "now" && d.chance(60) || *c.Spec.StorageClassName == "now" && d.chance(90) {
				v := d.volume(ns+"-"+c.Name, *c.Spec.StorageClassName)
				v.Spec.AccessModes, v.Status.Phase = c.Spec.AccessModes, v1.VolumeBound
				v.Spec.ClaimRef = &v1.ObjectReference{
					Kind:      "PersistentVolumeClaim",
					Namespace: ns,
					Name:      c.Name,
					UID:       c.UID,
				}

				c.Spec.VolumeName, c.Status.Phase = v.Name, v1.ClaimBound
				c.Annotations = map[string]string{"pv.kubernetes.io/bind-completed": "yes"}
				objects = append(objects, v)
			}

			objects = append(objects, c)
		}
	}

	return objects
}

func (d *draw) volume(name, class string) *v1.PersistentVolume {
	v := &v1.PersistentVolume{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "PersistentVolume"},
		ObjectMeta: metav1.ObjectMeta{Name: name, UID: types.UID(name)},
		Spec: v1.PersistentVolumeSpec{
			StorageClassName: class,
			Capacity:         v1.ResourceList{v1.ResourceStorage: resource.MustParse(one(d, "1Gi", "2Gi", "3Gi"))},
			AccessModes: []v1.PersistentVolumeAccessMode{
				v1.ReadWriteOnce, v1.ReadWriteOncePod,
			}[:1+d.IntN(2)],
			PersistentVolumeSource: v1.PersistentVolumeSource{
				CSI: &v1.CSIPersistentVolumeSource{Driver: driver, VolumeHandle: name},
			},
		},
		Status: v1.PersistentVolumeStatus{Phase: v1.VolumeAvailable},
	}

	switch d.IntN(4) {
	case 0:
		v.Labels = map[string]string{v1.LabelTopologyZone: one(d, "a", "b", "a__b")}
	case 1, 2:
		v.Spec.NodeAffinity = &v1.VolumeNodeAffinity{
			Required: &v1.NodeSelector{NodeSelectorTerms: []v1.NodeSelectorTerm{{
				MatchExpressions: []v1.NodeSelectorRequirement{
					{
						Key:      one(d, v1.LabelTopologyZone, v1.LabelHostname),
						Operator: v1.NodeSelectorOpIn,
						Values:   one(d, []string{"a", "n0"}, []string{"b", "n1"}, []string{"a", "b", "n0", "n1"}),
					},
				}}}},
		}
	}

	return v
}
