package schema

// AnnotationLocalhost is on the cluster policy that state.Tables.Expose writes for a port on a pod's localhost. The
// value is the port's number, and the policy's owner is the pod.
const AnnotationLocalhost = "clusterparts.github.io/localhost"
