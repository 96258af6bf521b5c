package podcheck

import (
	"regexp"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// checkDiskSources checks the block devices that had drivers of their own before CSI.
//
//nolint:staticcheck // they are deprecated, and still valid
func checkDiskSources(u *union, s *corev1.VolumeSource) {
	member(u, "gcePersistentDisk", s.GCEPersistentDisk, func(_ place, s *corev1.GCEPersistentDiskVolumeSource) {
		u.at.in("persistentDisk.pdName").required(s.PDName)
		between(u.at.in("persistentDisk.partition"), s.Partition, 0, 255)
	})
	member(u, "awsElasticBlockStore", s.AWSElasticBlockStore, checkElasticBlockStore)

	member(u, "rbd", s.RBD, func(at place, s *corev1.RBDVolumeSource) {
		at.in("monitors").requireIf(len(s.CephMonitors) == 0, "")
		at.in("image").required(s.RBDImage)
	})
	member(u, "cinder", s.Cinder, func(at place, s *corev1.CinderVolumeSource) {
		at.in("volumeID").required(s.VolumeID)
		ifSet(at.in("secretRef"), s.SecretRef, requireName)
	})

	member(u, "vsphereVolume", s.VsphereVolume, func(at place, s *corev1.VsphereVirtualDiskVolumeSource) {
		at.in("volumePath").required(s.VolumePath)
	})
	member(u, "portworxVolume", s.PortworxVolume, func(at place, s *corev1.PortworxVolumeSource) {
		at.in("volumeID").required(s.VolumeID)
	})

	member(u, "storageos", s.StorageOS, func(at place, s *corev1.StorageOSVolumeSource) {
		at.in("volumeName").required(s.VolumeName, dnsLabel)
		at.in("volumeNamespace").optional(s.VolumeNamespace, dnsLabel)
		ifSet(at.in("secretRef"), s.SecretRef, requireName)
	})
	member(u, "scaleIO", s.ScaleIO, func(at place, s *corev1.ScaleIOVolumeSource) {
		at.in("gateway").required(s.Gateway)
		at.in("system").required(s.System)
		at.in("volumeName").required(s.VolumeName)
	})

	member(u, "photonPersistentDisk", s.PhotonPersistentDisk, checkPhotonDisk)
	member(u, "iscsi", s.ISCSI, checkISCSI)
	member(u, "fc", s.FC, checkFibreChannel)
	member(u, "azureDisk", s.AzureDisk, checkAzureDisk)
}

// checkShareSources checks the file systems that had drivers of their own before CSI.
//
//nolint:staticcheck // they are deprecated, and still valid
func checkShareSources(u *union, s *corev1.VolumeSource) {
	member(u, "gitRepo", s.GitRepo, func(at place, s *corev1.GitRepoVolumeSource) {
		at.in("repository").required(s.Repository)
		at.in("directory").optional(s.Directory, descendingPath)
	})
	member(u, "glusterfs", s.Glusterfs, func(at place, s *corev1.GlusterfsVolumeSource) {
		at.in("endpoints").required(s.EndpointsName)
		at.in("path").required(s.Path)
	})

	member(u, "cephfs", s.CephFS, func(at place, s *corev1.CephFSVolumeSource) {
		at.in("monitors").requireIf(len(s.Monitors) == 0, "")
	})
	member(u, "azureFile", s.AzureFile, func(at place, s *corev1.AzureFileVolumeSource) {
		at.in("secretName").required(s.SecretName)
		at.in("shareName").required(s.ShareName)
	})

	member(u, "flocker", s.Flocker, checkFlocker)
	member(u, "quobyte", s.Quobyte, checkQuobyte)
	member(u, "flexVolume", s.FlexVolume, checkFlexVolume)
}

func requireName(at place, ref *corev1.LocalObjectReference) { at.in("name").required(ref.Name) }

func checkElasticBlockStore(at place, s *corev1.AWSElasticBlockStoreVolumeSource) {
	at.in("volumeID").required(s.VolumeID)
	between(at.in("partition"), s.Partition, 0, 255)
}

func checkPhotonDisk(at place, s *corev1.PhotonPersistentDiskVolumeSource) {
	at.in("pdID").required(s.PdID)
}

var iscsiNames = regexp.MustCompile(
	`^(iqn\.\d{4}-\d{2}\.[[:alnum:].-]+:[^,;*&$|\s]+|eui.[[:alnum:]]{16}|naa.[[:alnum:]]{32})$`)

func iscsiName(text string) []string {
	return complainIf(!iscsiNames.MatchString(text), "must be an iSCSI name of the type iqn, eui or naa")
}

func checkISCSI(at place, s *corev1.ISCSIVolumeSource) {
	at.in("targetPortal").required(s.TargetPortal)
	at.in("iqn").required(s.IQN, iscsiName)
	at.in("initiatorname").matchesIfSet(s.InitiatorName, iscsiName)
	between(at.in("lun"), s.Lun, 0, 255)
	at.in("secretRef").requireIf((s.DiscoveryCHAPAuth || s.SessionCHAPAuth) && s.SecretRef == nil, "for CHAP")
}

func checkFibreChannel(at place, s *corev1.FCVolumeSource) {
	const why = "must have exactly one of targetWWNs and wwids"
	at.in("targetWWNs").requireIf(len(s.TargetWWNs)+len(s.WWIDs) == 0, why)
	if len(s.TargetWWNs) > 0 {
		at.in("targetWWNs").invalidIf(len(s.WWIDs) > 0, why)
		at.in("lun").requireIf(s.Lun == nil, "with targetWWNs")
		between(at.in("lun"), valueOf(s.Lun), 0, 255)
	}
}

func checkAzureDisk(at place, s *corev1.AzureDiskVolumeSource) {
	at.in("diskName").required(s.DiskName)
	at.in("diskURI").required(s.DataDiskURI)
	oneOfIfSet(at.in("cachingMode"), s.CachingMode, "None", "ReadOnly", "ReadWrite")
	oneOfIfSet(at.in("kind"), s.Kind, "Dedicated", "Managed", "Shared")

	prefix := "https://"
	if valueOf(s.Kind) == corev1.AzureManagedDisk {
		prefix = "/subscriptions/"
	}
	if !strings.HasPrefix(s.DataDiskURI, prefix) {
		oneOf(at.in("diskURI"), s.DataDiskURI, prefix+"...")
	}
}

func checkFlocker(at place, s *corev1.FlockerVolumeSource) {
	const why = "must have exactly one of datasetName and datasetUUID"
	at.requireIf(s.DatasetName == "" && s.DatasetUUID == "", why)
	at.invalidIf(s.DatasetName != "" && s.DatasetUUID != "", why)
	at.in("datasetName").invalidIf(strings.Contains(s.DatasetName, "/"), "must not contain '/'")
}

var hostAndPort = regexp.MustCompile(`^(\[[^]]*\]|[^:]*):[^:]*$`)

func checkQuobyte(at place, s *corev1.QuobyteVolumeSource) {
	at.in("volume").required(s.Volume)
	at.in("tenant").requireIf(len(s.Tenant) > 64, "must have at most 64 characters")
	at.in("registry").required(s.Registry, func(list string) (complaints []string) {
		for server := range strings.SplitSeq(list, ",") {
			if !hostAndPort.MatchString(server) {
				return []string{"must be a list of HOST:PORT, with commas"}
			}
		}
		return nil
	})
}

func checkFlexVolume(at place, s *corev1.FlexVolumeSource) {
	at.in("driver").required(s.Driver)
	for key := range s.Options {
		domain, _, _ := strings.Cut("."+strings.ToLower(key), "/")
		isReserved := strings.HasSuffix(domain, ".kubernetes.io") || strings.HasSuffix(domain, ".k8s.io")
		at.in("options").key(key).invalidIf(isReserved, "has a domain of Kubernetes' own")
	}
}
