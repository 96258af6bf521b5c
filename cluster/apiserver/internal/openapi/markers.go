package openapi

// Kubernetes says these things in comments, which reflection cannot read. TestAsPublished names what is wrong or
// missing here.

// listTypes has "atomic", "set" or the keys of each list that server-side apply merges unlike a strategic merge patch.
var listTypes = map[string]string{
	"admissionregistration/v1.ValidatingAdmissionPolicyBindingSpec.validationActions": "set",
	"admissionregistration/v1.ValidatingAdmissionPolicyStatus.conditions":             "type",
	"apiextensions/v1.CustomResourceDefinitionStatus.conditions":                      "type",
	"batch/v1.JobStatus.conditions":                                                   "atomic",
	"batch/v1.PodFailurePolicyOnExitCodesRequirement.values":                          "set",
	"batch/v1.UncountedTerminatedPods.failed":                                         "set",
	"batch/v1.UncountedTerminatedPods.succeeded":                                      "set",
	"certificates/v1.CertificateSigningRequestStatus.conditions":                      "type",
	"core/v1.Container.ports":                                                         "containerPort protocol",
	"core/v1.ContainerRestartRuleOnExitCodes.values":                                  "set",
	"core/v1.EphemeralContainerCommon.ports":                                          "containerPort protocol",
	"core/v1.NodeAllocatableResourceClaimStatus.containers":                           "set",
	"core/v1.NodePodPreemptionPolicy.disableResizePreemption":                         "set",
	"core/v1.PodSpec.topologySpreadConstraints":                                       "topologyKey whenUnsatisfiable",
	"core/v1.PodStatus.hostIPs":                                                       "atomic",
	"core/v1.PodStatus.volumeHealth":                                                  "name",
	"core/v1.PodVolumeHealth.healthConditions":                                        "status reason",
	"core/v1.ResourceRequirements.claims":                                             "name",
	"core/v1.ResourceStatus.resources":                                                "resourceID",
	"core/v1.ServiceSpec.ports":                                                       "port protocol",
	"core/v1.VolumeHealthStatus.healthConditions":                                     "status reason",
	"core/v1.VolumeMount.bindMountOptions":                                            "set",
	"discovery/v1.Endpoint.addresses":                                                 "set",
	"flowcontrol/v1.NonResourcePolicyRule.nonResourceURLs":                            "set",
	"flowcontrol/v1.NonResourcePolicyRule.verbs":                                      "set",
	"flowcontrol/v1.ResourcePolicyRule.apiGroups":                                     "set",
	"flowcontrol/v1.ResourcePolicyRule.namespaces":                                    "set",
	"flowcontrol/v1.ResourcePolicyRule.resources":                                     "set",
	"flowcontrol/v1.ResourcePolicyRule.verbs":                                         "set",
	"resource/v1.AllocatedDeviceStatus.conditions":                                    "type",
	"resource/v1.DeviceRequestAllocationResult.skipNodeOperations":                    "set",
	"resource/v1.ResourceClaimStatus.devices":                                         "driver device pool shareID",
	"resource/v1.ResourceSliceSpec.skipNodeOperations":                                "set",
	"storage/v1.CSIDriverSpec.volumeLifecycleModes":                                   "set",
}

// keyDefaults are for an item that is applied without that key.
var keyDefaults = map[string]any{
	"core/v1.ContainerPort.protocol":    "TCP",
	"core/v1.ServicePort.protocol":      "TCP",
	"core/v1.LocalObjectReference.name": "",
}

var mapTypes = map[string]string{
	"core/v1.PersistentVolumeClaimStatus.allocatedResourceStatuses": "granular",
	"core/v1.PersistentVolumeSpec.claimRef":                         "granular",
	"core/v1.PodSpec.nodeSelector":                                  "atomic",
	"core/v1.ReplicationControllerSpec.selector":                    "atomic",
	"core/v1.ServiceSpec.selector":                                  "atomic",
	"node/v1.Scheduling.nodeSelector":                               "atomic",
}

var atomicStructs = []string{
	"admissionregistration/v1.MatchResources", "admissionregistration/v1.NamedRuleWithOperations",
	"admissionregistration/v1.ParamKind",
	"admissionregistration/v1.ParamRef", "admissionregistration/v1.Variable",
	"autoscaling/v1.CrossVersionObjectReference",
	"core/v1.ConfigMapKeySelector", "core/v1.EndpointAddress", "core/v1.EndpointPort", "core/v1.EvictionResponder",
	"core/v1.FileKeySelector", "core/v1.LocalObjectReference", "core/v1.NodeSelector", "core/v1.NodeSelectorTerm",
	"core/v1.ObjectFieldSelector", "core/v1.ObjectReference", "core/v1.ResourceFieldSelector", "core/v1.ScopeSelector",
	"core/v1.SecretKeySelector", "core/v1.SecretReference", "core/v1.TopologySelectorTerm",
	"core/v1.TypedLocalObjectReference",
	"discovery/v1.EndpointPort", "meta/v1.LabelSelector", "meta/v1.OwnerReference", "networking/v1.ServiceBackendPort",
	"rbac/v1.RoleRef",
	"rbac/v1.Subject",
}

// optionalMembers lack omitempty, and still are not required.
var optionalMembers = []string{
	"apiextensions/v1.CustomResourceDefinitionStatus.acceptedNames",
	"apiextensions/v1.CustomResourceDefinitionStatus.conditions",
	"apiextensions/v1.CustomResourceDefinitionStatus.storedVersions", "apps/v1.ControllerRevision.revision",
	"apps/v1.DaemonSetCondition.status", "apps/v1.DaemonSetCondition.type", "apps/v1.DeploymentCondition.status",
	"apps/v1.DeploymentCondition.type", "apps/v1.ReplicaSetCondition.status", "apps/v1.ReplicaSetCondition.type",
	"apps/v1.StatefulSetCondition.status", "apps/v1.StatefulSetCondition.type", "apps/v1.StatefulSetOrdinals.start",
	"apps/v1.StatefulSetSpec.serviceName", "apps/v1.StatefulSetStatus.availableReplicas",
	"autoscaling/v2.HorizontalPodAutoscalerStatus.currentMetrics",
	"batch/v1.PodFailurePolicyOnPodConditionsPattern.status",
	"core/v1.AzureFilePersistentVolumeSource.secretNamespace", "core/v1.ContainerImage.names",
	"core/v1.Event.reportingComponent",
	"core/v1.Event.reportingInstance", "core/v1.GRPCAction.service", "core/v1.NodeRuntimeHandler.name",
	"core/v1.ProjectedVolumeSource.sources",
	"core/v1.TypedLocalObjectReference.apiGroup", "core/v1.TypedObjectReference.apiGroup",
	"discovery/v1.EndpointSlice.endpoints",
	"discovery/v1.EndpointSlice.ports", "events/v1.Event.metadata", "flowcontrol/v1.FlowSchemaSpec.matchingPrecedence",
	"flowcontrol/v1.LimitedPriorityLevelConfiguration.nominalConcurrencyShares",
	"flowcontrol/v1.QueuingConfiguration.handSize",
	"flowcontrol/v1.QueuingConfiguration.queueLengthLimit", "flowcontrol/v1.QueuingConfiguration.queues",
	"flowcontrol/v1.ResourcePolicyRule.namespaces", "networking/v1.IngressClassParametersReference.scope",
	"networking/v1.NetworkPolicySpec.podSelector", "policy/v1.PodDisruptionBudgetStatus.currentHealthy",
	"policy/v1.PodDisruptionBudgetStatus.desiredHealthy", "policy/v1.PodDisruptionBudgetStatus.disruptionsAllowed",
	"policy/v1.PodDisruptionBudgetStatus.expectedPods", "rbac/v1.ClusterRole.rules", "rbac/v1.Role.rules",
	"rbac/v1.RoleRef.apiGroup",
	"resource/v1.AllocatedDeviceStatus.conditions", "resource/v1.CapacityRequestPolicy.default",
	"resource/v1.DeviceClaim.requests",
	"resource/v1.DeviceClass.spec", "resource/v1.ResourceClaim.spec", "resource/v1.ResourceClaimSpec.devices",
	"resource/v1.ResourceClaimTemplate.spec", "resource/v1.ResourceClaimTemplateSpec.spec",
	"scheduling/v1.PriorityClass.value",
	"storage/v1.CSINodeDriver.topologyKeys",
}
