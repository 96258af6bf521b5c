package main

import (
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The fields of storage manifests that the scheduler needs. Other fields are ignored.
type (
	persistentVolume struct {
		Metadata objectMeta
		Spec     struct {
			StorageClassName string
			Capacity         scheduler.Resources
			AccessModes      []string
			CSI              struct{ Driver string }
			ClaimRef         *objectMeta
			NodeAffinity     struct {
				Required struct {
					NodeSelectorTerms []struct{ MatchExpressions, MatchFields []clusterparts.Requirement }
				}
			}
		}
	}

	persistentVolumeClaim struct {
		Metadata objectMeta
		Spec     struct {
			StorageClassName, VolumeName string
			AccessModes                  []string
			Resources                    struct{ Requests scheduler.Resources }
			Selector                     any
		}
	}

	storageClass struct {
		Metadata          objectMeta
		Provisioner       string
		VolumeBindingMode string
		AllowedTopologies []struct {
			MatchLabelExpressions []struct {
				Key    string
				Values []string
			}
		}
	}

	csiNode struct {
		Metadata objectMeta
		Spec     struct {
			Drivers []struct {
				Name        string
				Allocatable struct{ Count *int64 }
			}
		}
	}
)

// zoneLabels are the volume labels that a node must match.
var zoneLabels = []string{
	"topology.kubernetes.io/zone", "topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/zone",
	"failure-domain.beta.kubernetes.io/region",
}

func (c *cluster) addVolume(k persistentVolume) error {
	v := scheduler.Volume{
		Name:     k.Metadata.Name,
		Class:    k.Spec.StorageClassName,
		Driver:   k.Spec.CSI.Driver,
		Capacity: k.Spec.Capacity["storage"],
		Modes:    k.Spec.AccessModes,
	}
	for _, t := range k.Spec.NodeAffinity.Required.NodeSelectorTerms {
		v.Nodes = append(v.Nodes, scheduler.NodeTerm{Labels: t.MatchExpressions, Names: t.MatchFields})
	}

	v.Zones = maps.Clone(k.Metadata.Labels)
	maps.DeleteFunc(v.Zones, func(key, _ string) bool { return !slices.Contains(zoneLabels, key) })
	if r := k.Spec.ClaimRef; r != nil {
		v.Claim = r.namespacedName()
	}

	return c.state.SetVolume(v)
}

func (c *cluster) addClaim(k persistentVolumeClaim) error {
	c.hasClaims = true
	if k.Spec.Selector != nil && k.Spec.VolumeName == "" {
		c.warnOfIgnoredFields("PersistentVolumeClaim "+k.Metadata.namespacedName(), []string{"spec.selector"})
	}

	return c.state.SetClaim(scheduler.Claim{
		Namespace: k.Metadata.namespaceOrDefault(),
		Name:      k.Metadata.Name,
		Class:     k.Spec.StorageClassName,
		Request:   k.Spec.Resources.Requests["storage"],
		Modes:     k.Spec.AccessModes,
		Volume:    k.Spec.VolumeName,
	})
}

func (c *cluster) addStorageClass(k storageClass) error {
	sc := scheduler.StorageClass{Name: k.Metadata.Name, Late: k.VolumeBindingMode == "WaitForFirstConsumer"}
	if k.Provisioner != "kubernetes.io/no-provisioner" {
		sc.Driver = k.Provisioner
	}

	for _, t := range k.AllowedTopologies {
		var term scheduler.NodeTerm
		for _, r := range t.MatchLabelExpressions {
			term.Labels = append(term.Labels, clusterparts.Requirement{
				Key:      r.Key,
				Operator: clusterparts.OpIn,
				Values:   r.Values,
			})
		}
		sc.Nodes = append(sc.Nodes, term)
	}

	return c.state.SetStorageClass(sc)
}

// addCSINode records a node's attach limits for applyAttachLimits.
func (c *cluster) addCSINode(k csiNode) error {
	limits := scheduler.Resources{}
	for _, d := range k.Spec.Drivers {
		if d.Allocatable.Count != nil {
			limits[scheduler.AttachLimit+d.Name] = *d.Allocatable.Count
		}
	}
	c.attachLimits[k.Metadata.Name] = limits
	return nil
}

// applyAttachLimits adds the attach limits to the nodes' allocatable resources.
func (c *cluster) applyAttachLimits() error {
	for i := range c.nodes {
		n := &c.nodes[i]
		if len(c.attachLimits[n.Name]) == 0 {
			continue
		}
		if n.Allocatable == nil {
			n.Allocatable = scheduler.Resources{}
		}

		maps.Copy(n.Allocatable, c.attachLimits[n.Name])
		if err := c.state.SetNode(*n); err != nil {
			return err
		}
	}

	return nil
}
