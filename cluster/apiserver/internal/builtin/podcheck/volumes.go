package podcheck

import (
	"path"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func (p *pod) checkVolume(at place, v *corev1.Volume) {
	known := len(at.report.faults)
	p.checkVolumeSource(at, &v.VolumeSource)

	at.in("name").required(v.Name, dnsLabel)
	if p.volumes[v.Name] != nil {
		at.add(field.Duplicate(at.in("name").path(), v.Name))
	}

	if len(at.report.faults) == known {
		p.volumes[v.Name] = &v.VolumeSource
	}
}

func (p *pod) checkVolumeSource(at place, s *corev1.VolumeSource) {
	u := &union{at: at, what: "volume type"}
	member(u, "emptyDir", s.EmptyDir, checkEmptyDir)
	member(u, "hostPath", s.HostPath, checkHostPath)
	member(u, "secret", s.Secret, checkSecretVolume)
	member(u, "nfs", s.NFS, checkNFS)
	member(u, "persistentVolumeClaim", s.PersistentVolumeClaim, checkClaimVolume)

	member(u, "downwardAPI", s.DownwardAPI, checkDownwardVolume)
	member(u, "configMap", s.ConfigMap, checkConfigMapVolume)
	member(u, "projected", s.Projected, p.checkProjectedVolume)
	member(u, "csi", s.CSI, checkCSI)
	member(u, "ephemeral", s.Ephemeral, checkEphemeralVolume)
	member(u, "image", s.Image, p.checkImageVolume)

	checkDiskSources(u, s)
	checkShareSources(u, s)
}

func checkEmptyDir(at place, s *corev1.EmptyDirVolumeSource) {
	at.in("sizeLimit").forbidIf(s.SizeLimit != nil && s.SizeLimit.Sign() < 0, "must not be negative")
}

func checkHostPath(at place, s *corev1.HostPathVolumeSource) {
	at.in("path").required(s.Path, noBacksteps)
	oneOfIfSet(at.in("type"), s.Type,
		"", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket")
}

func checkNFS(at place, s *corev1.NFSVolumeSource) {
	at.in("server").required(s.Server)
	at.in("path").required(s.Path)
	at.in("path").invalidIf(!path.IsAbs(s.Path), "must be an absolute path")
}

func checkClaimVolume(at place, s *corev1.PersistentVolumeClaimVolumeSource) {
	at.in("claimName").required(s.ClaimName)
}

func checkCSI(at place, s *corev1.CSIVolumeSource) {
	at.in("driver").required(s.Driver)
	at.in("driver").matches(strings.ToLower(s.Driver), subdomain)
	at.in("driver").maxLength(s.Driver, 63)
	if ref := s.NodePublishSecretRef; ref != nil {
		at.in("nodePublishSecretRef.name").required(ref.Name)
		at.in("name").optional(ref.Name, subdomain)
	}
}

func (p *pod) checkImageVolume(at place, s *corev1.ImageVolumeSource) {
	at.in("reference").requireIf(s.Reference == "" && !p.isTemplate, "")
	checkPullPolicy(at.in("pullPolicy"), s.PullPolicy)
}

func checkEphemeralVolume(at place, s *corev1.EphemeralVolumeSource) {
	at = at.in("volumeClaimTemplate")
	at.requireIf(s.VolumeClaimTemplate == nil, "")
	ifSet(at, s.VolumeClaimTemplate, func(at place, t *corev1.PersistentVolumeClaimTemplate) {
		checkTemplateMeta(at.in("metadata"), &t.ObjectMeta)
		checkClaimSpec(at.in("spec"), &t.Spec)

		for name, value := range kube.From(&t.ObjectMeta).Object {
			at.in("metadata").in(name).forbidIf(value != nil && name != "labels" && name != "annotations",
				"cannot be set in a template")
		}
	})
}
