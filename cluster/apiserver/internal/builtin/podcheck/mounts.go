package podcheck

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// findVolume returns nil, and reports a fault, unless the pod has a valid volume of that name.
func (p *pod) findVolume(at place, name string) *corev1.VolumeSource {
	at.required(name)
	if p.volumes[name] == nil {
		at.add(field.NotFound(at.path(), name))
	}
	return p.volumes[name]
}

func (p *pod) checkMounts(at place, c *corev1.Container) {
	devices, devicePaths := names{}, names{}
	each(at.in("volumeDevices"), c.VolumeDevices, func(at place, d *corev1.VolumeDevice) {
		if s := p.findVolume(at.in("name"), d.Name); s != nil {
			at.in("name").invalidIf(s.PersistentVolumeClaim == nil && s.Ephemeral == nil, "must name a claim's volume")
		}

		at.in("name").invalidIf(devices.repeats(d.Name), "must be unique")
		at.in("devicePath").required(d.DevicePath, noBacksteps)
		at.in("devicePath").invalidIf(devicePaths.repeats(d.DevicePath), "must be unique")
	})

	list, paths := at.in("volumeMounts"), names{}
	each(list, c.VolumeMounts, func(at place, m *corev1.VolumeMount) {
		p.findVolume(at.in("name"), m.Name)
		at.in("name").invalidIf(devices[m.Name], "is in volumeDevices too")

		at.in("mountPath").required(m.MountPath)
		at.in("mountPath").invalidIf(paths.repeats(m.MountPath), "must be unique")
		at.in("mountPath").invalidIf(devicePaths[m.MountPath], "is in volumeDevices too")

		at.in("subPathExpr").invalidIf(m.SubPath != "" && m.SubPathExpr != "", "cannot be set together with subPath")
		checkMountOptions(list, m, valueOf(valueOf(c.SecurityContext).Privileged))
	})
}

// checkMountOptions takes the place of the list, since Kubernetes gives these faults no index.
func checkMountOptions(at place, m *corev1.VolumeMount, isPrivileged bool) {
	at.in("subPath").optional(m.SubPath, descendingPath)
	at.in("subPathExpr").optional(m.SubPathExpr, descendingPath)

	propagation := valueOf(m.MountPropagation)
	oneOfIfSet(at.in("mountPropagation"), m.MountPropagation, "Bidirectional", "HostToContainer", "None")
	at.in("mountPropagation").forbidIf(propagation == "Bidirectional" && !isPrivileged,
		"Bidirectional needs a privileged container")

	recursive := at.in("recursiveReadOnly")
	oneOfIfSet(recursive, m.RecursiveReadOnly, "Disabled", "Enabled", "IfPossible")
	if mode := valueOf(m.RecursiveReadOnly); mode == "Enabled" || mode == "IfPossible" {
		recursive.forbidIf(!m.ReadOnly, "needs readOnly")
		recursive.forbidIf(m.MountPropagation != nil && propagation != "None", "excludes mountPropagation")
	}
}
