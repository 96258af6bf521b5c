package builtin

import (
	"sync"
)

// tables has the columns of the kinds with more than a name and an age.
var tables = sync.OnceValue(func() map[string][]column {
	name := text("Name", "metadata.name")
	age := since("Age", "metadata.creationTimestamp").or(unknown)
	created := text("Created At", "metadata.creationTimestamp")
	containers := text("Containers", "spec.template.spec.containers.*.name").wide()
	images := text("Images", "spec.template.spec.containers.*.image").wide()
	pods := selector("Selector", "spec.selector").wide()
	podLabels := labelSet("Selector", "spec.selector").wide()
	desired := number("Desired", "spec.replicas")
	current := number("Current", "status.replicas")
	ready := number("Ready", "status.readyReplicas")
	class := text("StorageClass", "spec.storageClassName")
	attributes := text("VolumeAttributesClass", "spec.volumeAttributesClassName").or(unset)
	phase := computed("Status", volumePhase)
	volumeMode := text("VolumeMode", "spec.volumeMode").or(unset).wide()
	signer := text("SignerName", "spec.signerName").or(none)
	webhooks := length("Webhooks", "webhooks")
	paramKind := joined("ParamKind", "/", "spec.paramKind.apiVersion spec.paramKind.kind").or(unset)
	policyBinding := []column{
		name,
		text("PolicyName", "spec.policyName"),
		joined("ParamRef", "/", "spec.paramRef.namespace spec.paramRef.name").or(unset),
		age,
	}

	roleBinding := []column{
		name,
		joined("Role", "/", "roleRef.kind roleRef.name"),
		age,
		subjects("User"),
		subjects("Group"),
		subjects("ServiceAccount"),
	}

	system := func(name, member string) column { return text(name, "status.nodeInfo."+member).or(unknown).wide() }
	queuing := func(name, member string) column {
		return text(name, "spec.limited.limitResponse.queuing."+member).or(none)
	}

	return map[string][]column{
		"Pod": {
			name,
			computed("Ready", readyContainers),
			computed("Status", podStatus),
			computed("Restarts", podRestarts),
			age,
			text("IP", "status.podIP").or(none).wide(),
			text("Node", "spec.nodeName").or(none).wide(),
			text("Nominated Node", "status.nominatedNodeName").or(none).wide(),
			computed("Readiness Gates", readinessGates).wide(),
		},
		"PodTemplate": {
			name,
			text("Containers", "template.spec.containers.*.name"),
			text("Images", "template.spec.containers.*.image"),
			labelSet("Pod Labels", "template.metadata.labels"),
		},
		"Node": {
			name,
			computed("Status", nodeStatus),
			computed("Roles", nodeRoles).or(none),
			age,
			text("Version", "status.nodeInfo.kubeletVersion"),
			nodeAddress("Internal"),
			nodeAddress("External"),
			system("OS-Image", "osImage"),
			system("Kernel-Version", "kernelVersion"),
			system("Container-Runtime", "containerRuntimeVersion"),
		},
		"Event": {
			since("Last Seen", "series.lastObservedTime lastTimestamp firstTimestamp eventTime").or(unknown),
			text("Type", "type"),
			text("Reason", "reason"),
			computed("Object", eventObject),
			text("Subobject", "involvedObject.fieldPath").wide(),
			computed("Source", eventSource).wide(),
			text("Message", "message"),
			since("First Seen", "firstTimestamp eventTime").or(unknown).wide(),
			{"Count", "integer", true, eventCount},
			name.wide(),
		},

		"ReplicationController": {name, desired, current, ready, age, containers, images, podLabels},
		"ReplicaSet":            {name, desired, current, ready, age, containers, images, pods},
		"StatefulSet":           {name, computed("Ready", readyReplicas), age, containers, images},
		"Deployment": {
			name,
			computed("Ready", readyReplicas),
			number("Up-to-date", "status.updatedReplicas"),
			number("Available", "status.availableReplicas"),
			age,
			containers,
			images,
			pods,
		},
		"DaemonSet": {
			name,
			number("Desired", "status.desiredNumberScheduled"),
			number("Current", "status.currentNumberScheduled"),
			number("Ready", "status.numberReady"),
			number("Up-to-date", "status.updatedNumberScheduled"),
			number("Available", "status.numberAvailable"),
			labelSet("Node Selector", "spec.template.spec.nodeSelector"),
			age,
			containers,
			images,
			pods,
		},
		"ControllerRevision": {name, computed("Controller", controllerOf), number("Revision", "revision"), age},
		"Job":                {name, computed("Status", jobStatus), computed("Completions", jobCompletions), computed("Duration", jobDuration), age, containers, images, pods},
		"CronJob": {
			name,
			text("Schedule", "spec.schedule"),
			text("Timezone", "spec.timeZone").or(none),
			computed("Suspend", suspension),
			length("Active", "status.active"),
			since("Last Schedule", "status.lastScheduleTime").or(none),
			age,
			text("Containers", "spec.jobTemplate.spec.template.spec.containers.*.name").wide(),
			text("Images", "spec.jobTemplate.spec.template.spec.containers.*.image").wide(),
			selector("Selector", "spec.jobTemplate.spec.selector").wide(),
		},
		"HorizontalPodAutoscaler": {
			name,
			joined("Reference", "/", "spec.scaleTargetRef.kind spec.scaleTargetRef.name"),
			computed("Targets", scalingTargets).or(none),
			text("MinPods", "spec.minReplicas"),
			number("MaxPods", "spec.maxReplicas"),
			number("Replicas", "status.currentReplicas"),
			age,
		},
		"PodDisruptionBudget": {
			name,
			text("Min Available", "spec.minAvailable").or("N/A"),
			text("Max Unavailable", "spec.maxUnavailable").or("N/A"),
			number("Allowed Disruptions", "status.disruptionsAllowed"),
			age,
		},

		"Namespace":     {name, text("Status", "status.phase"), age},
		"ConfigMap":     {name, length("Data", "data binaryData"), age},
		"Secret":        {name, text("Type", "type"), length("Data", "data"), age},
		"Lease":         {name, text("Holder", "spec.holderIdentity"), age},
		"LimitRange":    {name, created},
		"ResourceQuota": {name, quotaUse("Request", false), quotaUse("Limit", true), age},
		"PriorityClass": {name, number("Value", "value"), boolean("Global-Default", "globalDefault"), age, text("PreemptionPolicy", "preemptionPolicy")},
		"RuntimeClass":  {name, text("Handler", "handler"), age},

		"Service": {
			name,
			text("Type", "spec.type"),
			text("Cluster-IP", "spec.clusterIP").or(none),
			computed("External-IP", externalAddresses).or(none),
			computed("Port(s)", servicePorts).or(none),
			age,
			podLabels,
		},
		"Endpoints": {name, computed("Endpoints", readyEndpoints).or(none), age},
		"EndpointSlice": {name, text("AddressType", "addressType"), firstFew("Ports", "ports.*.port").or(unset),
			firstFew("Endpoints", "endpoints.*.addresses.*").or(unset), age},
		"NetworkPolicy": {name, selector("Pod-Selector", "spec.podSelector"), age},
		"Ingress": {
			name,
			text("Class", "spec.ingressClassName").or(none),
			firstFew("Hosts", "spec.rules.*.host").or("*"),
			text("Address", balancerAddresses),
			computed("Ports", ingressPorts),
			age,
		},
		"IngressClass": {name, text("Controller", "spec.controller"), joined("Parameters", "/", "spec.parameters.kind spec.parameters.name").or(none), age},
		"IPAddress":    {name, joined("ParentRef", "/", "spec.parentRef.resource spec.parentRef.namespace spec.parentRef.name")},
		"ServiceCIDR":  {name, text("CIDRs", "spec.cidrs.*"), age},

		"PersistentVolume": {
			name,
			text("Capacity", "spec.capacity.storage"),
			shortModes("spec"),
			text("Reclaim Policy", "spec.persistentVolumeReclaimPolicy"),
			phase,
			joined("Claim", "/", "spec.claimRef.namespace spec.claimRef.name"),
			class,
			attributes,
			text("Reason", "status.reason"),
			age,
			volumeMode,
		},
		"PersistentVolumeClaim": {
			name,
			phase,
			text("Volume", "spec.volumeName"),
			text("Capacity", "status.capacity.storage"),
			shortModes("status"),
			class,
			attributes,
			age,
			volumeMode,
		},
		"StorageClass": {
			computed("Name", className),
			text("Provisioner", "provisioner"),
			text("ReclaimPolicy", "reclaimPolicy"),
			text("VolumeBindingMode", "volumeBindingMode"),
			boolean("AllowVolumeExpansion", "allowVolumeExpansion"),
			age,
		},
		"VolumeAttachment": {
			name,
			text("Attacher", "spec.attacher"),
			text("PV", "spec.source.persistentVolumeName"),
			text("Node", "spec.nodeName"),
			boolean("Attached", "status.attached"),
			age,
		},
		"VolumeAttributesClass": {name, text("DriverName", "driverName"), age},
		"CSIDriver": {
			name,
			boolean("AttachRequired", "spec.attachRequired"),
			boolean("PodInfoOnMount", "spec.podInfoOnMount"),
			boolean("StorageCapacity", "spec.storageCapacity"),
			text("TokenRequests", "spec.tokenRequests.*.audience").or(unset),
			boolean("RequiresRepublish", "spec.requiresRepublish"),
			text("Modes", "spec.volumeLifecycleModes.*"),
			age,
		},
		"CSINode":            {name, length("Drivers", "spec.drivers"), age},
		"CSIStorageCapacity": {name, text("StorageClassName", "storageClassName"), text("Capacity", "capacity").or(unset)},

		"Role":               {name, created},
		"ClusterRole":        {name, created},
		"RoleBinding":        roleBinding,
		"ClusterRoleBinding": roleBinding,
		"CertificateSigningRequest": {
			name,
			age,
			signer,
			text("Requestor", "spec.username"),
			computed("RequestedDuration", requestedLifetime),
			computed("Condition", signingState),
		},
		"ClusterTrustBundle": {name, signer},
		"PodCertificateRequest": {
			name,
			text("PodName", "spec.podName"),
			text("ServiceAccountName", "spec.serviceAccountName"),
			text("NodeName", "spec.nodeName"),
			signer,
			computed("State", podCertificateState),
			labelSet("UnverifiedUserAnnotations", "spec.unverifiedUserAnnotations").wide(),
		},

		"CustomResourceDefinition":         {name, created},
		"APIService":                       {name, joined("Service", "/", "spec.service.namespace spec.service.name").or("Local"), computed("Available", serviceAvailability), age},
		"ValidatingWebhookConfiguration":   {name, webhooks, age},
		"MutatingWebhookConfiguration":     {name, webhooks, age},
		"ValidatingAdmissionPolicy":        {name, length("Validations", "spec.validations"), paramKind, age},
		"MutatingAdmissionPolicy":          {name, length("Mutations", "spec.mutations"), paramKind, age},
		"ValidatingAdmissionPolicyBinding": policyBinding,
		"MutatingAdmissionPolicyBinding":   policyBinding,

		"ResourceSlice": {name, text("Node", "spec.nodeName"), text("Driver", "spec.driver"), text("Pool", "spec.pool.name"), age},
		"FlowSchema": {
			name,
			text("PriorityLevel", "spec.priorityLevelConfiguration.name"),
			number("MatchingPrecedence", "spec.matchingPrecedence"),
			text("DistinguisherMethod", "spec.distinguisherMethod.type").or(none),
			age,
		},
		"PriorityLevelConfiguration": {
			name,
			text("Type", "spec.type"),
			text("NominalConcurrencyShares", "spec.limited.nominalConcurrencyShares").or(none),
			queuing("Queues", "queues"),
			queuing("HandSize", "handSize"),
			queuing("QueueLengthLimit", "queueLengthLimit"),
			age,
		},
	}
})
