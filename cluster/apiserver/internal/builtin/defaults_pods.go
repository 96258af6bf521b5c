package builtin

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
)

const fileMode = 0o644

var podDefaults = []defaulter{
	forEach(defaultPod),
	forEach(func(s *corev1.PodSpec) {
		ifZero(&s.DNSPolicy, "ClusterFirst")
		ifZero(&s.RestartPolicy, "Always")
		ifZero(&s.SchedulerName, "default-scheduler")
		ifNil(&s.TerminationGracePeriodSeconds, 30)
		allocate(&s.SecurityContext)
		alias := &s.DeprecatedServiceAccount //nolint:staticcheck // manifests have it
		ifZero(&s.ServiceAccountName, *alias)
		*alias = s.ServiceAccountName
	}),
	forEach(defaultContainer),
	forEach(func(c *corev1.EphemeralContainerCommon) { defaultContainer((*corev1.Container)(c)) }),
	forEach(func(p *corev1.ContainerPort) { ifZero(&p.Protocol, "TCP") }),
	forEach(func(p *corev1.Probe) {
		ifZero(&p.PeriodSeconds, 10)
		ifZero(&p.TimeoutSeconds, 1)
		ifZero(&p.FailureThreshold, 3)
		ifZero(&p.SuccessThreshold, 1)
	}),
	forEach(func(a *corev1.HTTPGetAction) { ifZero(&a.Scheme, "HTTP"); ifZero(&a.Path, "/") }),
	forEach(func(a *corev1.GRPCAction) { allocate(&a.Service) }),
	forEach(func(s *corev1.ObjectFieldSelector) { ifZero(&s.APIVersion, "v1") }),
	forEach(func(s *corev1.FileKeySelector) { allocate(&s.Optional) }),
	forEach(func(list *corev1.ResourceList) {
		for name, amount := range *list {
			if isExact := amount.RoundUp(resource.Milli); !isExact {
				(*list)[name] = amount
			}
		}
	}),
	forEach(func(s *corev1.VolumeSource) {
		if *s == (corev1.VolumeSource{}) {
			allocate(&s.EmptyDir)
		}
	}),
	forEach(func(s *corev1.ConfigMapVolumeSource) { ifNil(&s.DefaultMode, fileMode) }),
	forEach(func(s *corev1.SecretVolumeSource) { ifNil(&s.DefaultMode, fileMode) }),
	forEach(func(s *corev1.DownwardAPIVolumeSource) { ifNil(&s.DefaultMode, fileMode) }),
	forEach(func(s *corev1.ProjectedVolumeSource) { ifNil(&s.DefaultMode, fileMode) }),
	forEach(func(s *corev1.HostPathVolumeSource) { allocate(&s.Type) }),
	forEach(func(s *corev1.ImageVolumeSource) { ifZero(&s.PullPolicy, pullPolicyOf(s.Reference)) }),
	forEach(func(p *corev1.ServiceAccountTokenProjection) { ifNil(&p.ExpirationSeconds, 3600) }),
	forEach(func(s *corev1.ISCSIVolumeSource) { ifZero(&s.ISCSIInterface, "default") }),
	forEach(func(s *corev1.RBDVolumeSource) {
		ifZero(&s.RBDPool, "rbd")
		ifZero(&s.RadosUser, "admin")
		ifZero(&s.Keyring, "/etc/ceph/keyring")
	}),
	forEach(func(s *corev1.ScaleIOVolumeSource) {
		ifZero(&s.StorageMode, "ThinProvisioned")
		ifZero(&s.FSType, "xfs")
	}),
	forEach(func(s *corev1.AzureDiskVolumeSource) {
		ifNil(&s.CachingMode, "ReadWrite")
		ifNil(&s.FSType, "ext4")
		ifNil(&s.Kind, "Shared")
		allocate(&s.ReadOnly)
	}),
}

// defaultPod has what templates do not get.
func defaultPod(p *corev1.Pod) {
	ifNil(&p.Spec.EnableServiceLinks, true)
	if valueOf(p.Spec.TerminationGracePeriodSeconds) < 0 {
		p.Spec.TerminationGracePeriodSeconds = new(int64(1))
	}

	for _, containers := range [][]corev1.Container{p.Spec.InitContainers, p.Spec.Containers} {
		for i := range containers {
			c := &containers[i]
			addMissing(&c.Resources.Requests, c.Resources.Limits)
			for j := 0; p.Spec.HostNetwork && j < len(c.Ports); j++ {
				ifZero(&c.Ports[j].HostPort, c.Ports[j].ContainerPort)
			}
		}
	}
}

func defaultContainer(c *corev1.Container) {
	ifZero(&c.ImagePullPolicy, pullPolicyOf(c.Image))
	ifZero(&c.TerminationMessagePath, "/dev/termination-log")
	ifZero(&c.TerminationMessagePolicy, "File")
}

func pullPolicyOf(image string) corev1.PullPolicy {
	name, _, hasDigest := strings.Cut(image[strings.LastIndexByte(image, '/')+1:], "@")
	if _, tag, _ := strings.Cut(name, ":"); tag == "latest" || tag == "" && !hasDigest && name != "" {
		return corev1.PullAlways
	}
	return corev1.PullIfNotPresent
}
