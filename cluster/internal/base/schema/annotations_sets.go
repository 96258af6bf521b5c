package schema

// AnnotationConfigChanges is on the pods of a set whose pods have been replaced because of Set.RollOn. Its value counts
// those rollouts.
const AnnotationConfigChanges = "clusterparts.github.io/config-changes"

// AnnotationCronJob is among the Annotations of a job that a CronJob has started. Its value is the CronJob's name.
const AnnotationCronJob = "clusterparts.github.io/cron-job"

// AnnotationManagedElsewhere, with the value "true" in the manifest of a Job in Tables.Manifests, leaves the Job to
// another controller: no pod is created or adopted for the Job. The API server sets the annotation when it creates a
// Job whose spec.managedBy names another controller than Kubernetes' own.
const AnnotationManagedElsewhere = "clusterparts.github.io/managed-elsewhere"
