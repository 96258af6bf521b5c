package manifests

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// schema has the fields of an object, or of each object in a list. A nil schema accepts anything.
type schema map[string]schema

// withFields adds space-separated fields whose values are not checked.
func (s schema) withFields(names string) schema {
	for name := range strings.FieldsSeq(names) {
		s[name] = nil
	}
	return s
}

func flatSchema(names string) schema { return schema{}.withFields(names) }

func kindSchema(s schema) schema {
	s["metadata"] = metadataSchema
	return s.withFields("apiVersion kind status")
}

func workloadSpecSchema(names string) schema {
	return schema{"selector": nil, "template": {"metadata": metadataSchema, "spec": nil}}.withFields(names)
}

var (
	metadataSchema = flatSchema(`name namespace uid labels annotations creationTimestamp deletionTimestamp generateName selfLink
		resourceVersion generation deletionGracePeriodSeconds ownerReferences finalizers managedFields`)
	jobSpecSchema = workloadSpecSchema(`parallelism completions activeDeadlineSeconds podFailurePolicy successPolicy backoffLimit
		backoffLimitPerIndex maxFailedIndexes manualSelector ttlSecondsAfterFinished completionMode suspend podReplacementPolicy
		managedBy scheduling`)
	requirementSchema = flatSchema("key operator values")
)

// kindSchemas covers the kinds that the programs read and the library does not decode, as of Kubernetes 1.37. It
// descends only into fields that a program uses. Pod specs and selectors are left to the library's decoders.
var kindSchemas = map[string]schema{
	"apps/v1 Deployment": kindSchema(schema{
		"spec": workloadSpecSchema(
			"replicas strategy minReadySeconds revisionHistoryLimit paused progressDeadlineSeconds",
		),
	}),
	"apps/v1 StatefulSet": kindSchema(schema{"spec": workloadSpecSchema(`replicas volumeClaimTemplates serviceName ordinals
		podManagementPolicy updateStrategy revisionHistoryLimit minReadySeconds persistentVolumeClaimRetentionPolicy`)}),
	"apps/v1 DaemonSet":  kindSchema(schema{"spec": workloadSpecSchema("updateStrategy minReadySeconds revisionHistoryLimit")}),
	"apps/v1 ReplicaSet": kindSchema(schema{"spec": workloadSpecSchema("replicas minReadySeconds")}),
	"batch/v1 Job":       kindSchema(schema{"spec": jobSpecSchema}),
	"batch/v1 CronJob": kindSchema(schema{"spec": schema{
		"jobTemplate": {"metadata": metadataSchema, "spec": jobSpecSchema},
	}.withFields("schedule timeZone startingDeadlineSeconds concurrencyPolicy suspend successfulJobsHistoryLimit failedJobsHistoryLimit")}),
	"v1 ReplicationController": kindSchema(schema{"spec": workloadSpecSchema("replicas minReadySeconds")}),
	"v1 ResourceQuota":         kindSchema(schema{"spec": flatSchema("hard scopes scopeSelector")}),
	"v1 PersistentVolume": kindSchema(schema{"spec": schema{
		"nodeAffinity": {
			"required": {
				"nodeSelectorTerms": {"matchExpressions": requirementSchema, "matchFields": requirementSchema},
			},
		},
	}.withFields(`capacity accessModes claimRef persistentVolumeReclaimPolicy storageClassName mountOptions volumeMode
		volumeAttributesClassName gcePersistentDisk awsElasticBlockStore hostPath glusterfs nfs rbd iscsi cinder cephfs fc flocker
		flexVolume azureFile vsphereVolume quobyte azureDisk photonPersistentDisk portworxVolume scaleIO local storageos csi`)}),
	"v1 PersistentVolumeClaim": kindSchema(schema{"spec": schema{
		"resources": flatSchema("requests limits"),
	}.withFields("accessModes selector volumeName storageClassName volumeMode dataSource dataSourceRef volumeAttributesClassName")}),
	"storage.k8s.io/v1 StorageClass": kindSchema(schema{
		"allowedTopologies": {"matchLabelExpressions": flatSchema("key values")},
	}.withFields("provisioner parameters reclaimPolicy mountOptions allowVolumeExpansion volumeBindingMode")),
	"storage.k8s.io/v1 CSINode": kindSchema(schema{
		"spec": {"drivers": schema{"allocatable": flatSchema("count")}.withFields("name nodeID topologyKeys")},
	}),
	"scheduling.k8s.io/v1 PriorityClass": kindSchema(flatSchema("value globalDefault description preemptionPolicy")),
}

// CheckFields finds unknown fields in workloads, quotas, priority classes and storage objects, which Decode would drop.
// An object with a UID was accepted by an API server, perhaps a later one, so their paths are returned for a warning.
// In any other object they are typos, and are returned as joined errors.
func (o Object) CheckFields() (ignored []string, err error) {
	s := kindSchemas[o.APIVersion+" "+o.Kind]
	if s == nil {
		return nil, nil
	}

	var doc map[string]any
	if err := o.Decode(&doc); err != nil {
		return nil, err
	}

	unknown := s.findUnknownFields("", doc)
	metadata, _ := doc["metadata"].(map[string]any)
	if uid, _ := metadata["uid"].(string); uid != "" {
		return unknown, nil
	}

	name, _ := metadata["name"].(string)
	var errs []error
	for _, path := range unknown {
		fault := &clusterparts.FieldError{Object: o.Kind + " " + name, Path: path, Reason: "unknown field"}
		errs = append(errs, fmt.Errorf("%s: %w", o.Source, fault))
	}

	return nil, errors.Join(errs...)
}

func (s schema) findUnknownFields(path string, value any) (unknown []string) {
	switch value := value.(type) {
	case []any:
		for i, item := range value {
			unknown = append(unknown, s.findUnknownFields(fmt.Sprintf("%s[%d]", path, i), item)...)
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(value)) {
			at := strings.TrimPrefix(path+"."+name, ".")
			if inner, known := s[name]; !known {
				unknown = append(unknown, at)
			} else if inner != nil {
				unknown = append(unknown, inner.findUnknownFields(at, value[name])...)
			}
		}
	}

	return unknown
}
