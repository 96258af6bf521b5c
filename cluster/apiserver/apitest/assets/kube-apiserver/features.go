package main

import (
	"errors"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest/assets/internal/program"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
)

// fixed names the switches that cannot be moved. A flag may ask for the position that a switch has.
type fixed struct{ on, off []string }

func (f fixed) check(name string, isOn bool) error {
	if isOn && slices.Contains(f.on, name) || !isOn && slices.Contains(f.off, name) {
		return nil
	}
	return program.ErrUnsupported
}

var fixedPlugins = fixed{
	on: strings.Fields(`AlwaysAdmit CertificateApproval CertificateSigning CertificateSubjectRestriction
		MutatingAdmissionPolicy ValidatingAdmissionPolicy`),
	off: strings.Fields(`AlwaysAdmit AlwaysDeny AlwaysPullImages DenyServiceExternalIPs EventRateLimit
		ExtendedResourceToleration ImagePolicyWebhook LimitPodHardAntiAffinityTopology NamespaceAutoProvision
		NamespaceExists NodeRestriction PodNodeSelector PodTolerationRestriction PodTopologyLabels`),
}

var fixedFeatures = fixed{
	on: strings.Fields(`AdmissionWebhookMatchConditions ClusterTrustBundle ClusterTrustBundleProjection
		CRDValidationRatcheting CronJobTimeZone CustomResourceFieldSelectors CustomResourceValidationExpressions
		DRAAdminAccess DRAConsumableCapacity DRADeviceTaints DRAExtendedResource DRAPartitionableDevices
		DRAPrioritizedList DRAResourceClaimDeviceStatus DynamicResourceAllocation EphemeralContainers ImageVolume
		InPlacePodVerticalScaling JobBackoffLimitPerIndex JobManagedBy JobPodFailurePolicy JobPodReplacementPolicy
		JobSuccessPolicy MaxUnavailableStatefulSet MutatingAdmissionPolicy PodCertificateRequest PodLevelResources
		PodSchedulingReadiness ProcMountType ServerSideApply ServerSideFieldValidation SidecarContainers
		StatefulSetAutoDeletePVC StatefulSetStartOrdinal UserNamespacesSupport ValidatingAdmissionPolicy
		VolumeAttributesClass WatchList`),
	off: strings.Fields(`AllAlpha APIPriorityAndFairness APIServerIdentity CBORServingAndStorage
		CoordinatedLeaderElection StorageVersionAPI`),
}

func (o *options) switchPlugin(name string, isOn bool) error {
	if _, canSwitch := testmode.Plugins[name]; !canSwitch {
		return fixedPlugins.check(name, isOn)
	}
	if wasOn, isNamed := o.plugins[name]; isNamed && wasOn != isOn {
		return errors.New("is both enabled and disabled")
	}

	o.plugins[name] = isOn
	return nil
}

func (o *options) switchFeature(name string, isOn bool) error {
	name = strings.TrimPrefix(name, "kube:")
	if name == "AggregatedDiscoveryEndpoint" {
		o.aggregatesDiscovery = isOn
		return nil
	}
	return fixedFeatures.check(name, isOn)
}

// checkServed takes an item of --runtime-config. The server has the stable versions, and no others.
func checkServed(name string, isOn bool) error {
	if !isOn && (strings.Contains(name, "alpha") || strings.Contains(name, "beta")) {
		return nil
	}

	served := fixed{on: []string{"api/ga", "api/v1", "authentication.k8s.io/v1", "authorization.k8s.io/v1"}}
	for _, t := range builtin.NewCatalog() {
		served.on = append(served.on, t.GroupVersion().String(), t.GroupVersion().String()+"/"+t.Plural)
	}

	return served.check(name, isOn)
}
