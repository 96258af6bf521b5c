// Package unsupported warns of the fields that the cluster does not support, and says what each leads to.
// cluster/apiserver/docs/differences.md lists them.
package unsupported

import (
	"cmp"
	"context"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// Each of these texts follows the name of a field.
const (
	noAppArmor  = "keeps the pod from starting unless its node waives appArmorProfile: AppArmor is not supported"
	noHugePages = "keeps the pod Pending unless a node is given that resource: huge pages are not supported"
	noMount     = "keeps a container that mounts the volume from starting: "
)

// consequences are by the last name in a field's path.
var consequences = map[string]string{
	"appArmorProfile": noAppArmor,
	"seLinuxOptions": "keeps a container that is not privileged from starting, unless its node waives " +
		"seLinuxOptions: SELinux is not supported",
	"recursiveReadOnly": "is not supported: with Enabled, the pod does not start unless its node waives " +
		"recursiveReadOnly",
	"securityContext": "is left to what runs the pod, which does not start with a guard that its node " +
		"neither enforces nor waives",
	"medium":     noMount + "huge pages, and other media than Memory, are not supported",
	"volumeMode": "keeps a pod that uses this storage from starting: block volumes are not supported",
	"volumeDevices": "keeps the pod from starting unless its node waives volumeDevices: " +
		"block volumes are not supported",
}

// kindsBeforeCSI are the kinds of volumes whose drivers were a part of Kubernetes.
var kindsBeforeCSI = []string{
	"awsElasticBlockStore", "azureDisk", "azureFile", "cephfs", "cinder", "fc", "flexVolume", "flocker",
	"gcePersistentDisk", "gitRepo", "glusterfs", "iscsi", "photonPersistentDisk", "portworxVolume", "quobyte", "rbd",
	"scaleIO", "storageos", "vsphereVolume",
}

// WarnOfUnread warns of a field that the reader of manifests has left unread. ifIgnored follows the path of a field
// that leads to nothing.
func WarnOfUnread(c *kube.Change, path, ifIgnored string) {
	name := path[strings.LastIndex(path, ".")+1:]
	consequence := cmp.Or(consequences[name], ifIgnored)
	if slices.Contains(kindsBeforeCSI, name) {
		consequence = noMount + "this kind of volume is not supported"
	}

	c.Warnings.Addf("%s %s", path, consequence)
}

// WarnOfPod is a step of admission that refuses nothing. It finds what a pod or a template asks for in fields that are
// read: its annotations and its resources.
func WarnOfPod(_ context.Context, c *kube.Change) error {
	path, hasPod := c.Type.PodPath()
	if !hasPod || c.Delete != nil || c.Subresource != "" || c.Planned != 0 {
		return nil
	}

	pod := &kube.Object{Object: kube.Field[map[string]any](c.New, path...)}
	annotations := kube.Field[map[string]any](pod, "metadata", "annotations")
	for _, key := range listKeys(annotations, corev1.DeprecatedAppArmorBetaContainerAnnotationKeyPrefix) {
		if profile := annotations[key]; profile != "" && profile != "unconfined" {
			c.Warnings.Addf("the annotation %s %s", key, noAppArmor)
		}
	}

	warnOfHugePages(c, pod.Object["spec"])
	for _, list := range []string{"initContainers", "containers"} {
		for _, container := range kube.Field[[]any](pod, "spec", list) {
			warnOfHugePages(c, container)
		}
	}

	return nil
}

// warnOfHugePages takes a container, or the spec of a pod.
func warnOfHugePages(c *kube.Change, consumer any) {
	fields, _ := consumer.(map[string]any)
	for _, list := range []string{"requests", "limits"} {
		amounts := kube.Field[map[string]any](&kube.Object{Object: fields}, "resources", list)
		for _, name := range listKeys(amounts, corev1.ResourceHugePagesPrefix) {
			if amounts[name] != "0" {
				c.Warnings.Addf("the resource %s %s", name, noHugePages)
			}
		}
	}
}

// listKeys returns the keys with a prefix, sorted.
func listKeys(m map[string]any, prefix string) (keys []string) {
	for key := range m {
		if strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}

	slices.Sort(keys)
	return keys
}
