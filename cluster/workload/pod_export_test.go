package workload

import (
	"testing"
	"time"
)

func TestPodToManifestReadsBack(t *testing.T) {
	p, _, err := PodFromManifest([]byte(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","labels":{"a":"b"}},"spec":{
"restartPolicy":"Never","terminationGracePeriodSeconds":0,"activeDeadlineSeconds":9,"hostname":"h","subdomain":"s","enableServiceLinks":false,
"priority":3,"nodeSelector":{"a":"b"},"tolerations":[{"key":"k","operator":"Exists"}],"dnsConfig":{"options":[{"name":"ndots","value":"2"}]},
"securityContext":{"fsGroup":0,"sysctls":[{"name":"kernel.shm_rmid_forced","value":"1"}]},"imagePullSecrets":[{"name":"s"}],
"initContainers":[{"name":"i","image":"i","restartPolicy":"Always","ports":[{"containerPort":81}],"resources":{"requests":{"cpu":"1"}}}],
"containers":[{"name":"c","image":"c","args":["$$x"],"ports":[{"name":"http","containerPort":80,"hostPort":8080}],
  "resources":{"requests":{"cpu":"100m"},"limits":{"memory":"1Gi"}},"terminationMessagePolicy":"FallbackToLogsOnError",
  "envFrom":[{"prefix":"P","secretRef":{"name":"s"}}],
  "env":[{"name":"A","value":"a"},{"name":"POD_IP","valueFrom":{"fieldRef":{"fieldPath":"status.podIP"}}},{"name":"K","valueFrom":{"configMapKeyRef":{"name":"m","key":"k"}}}],
  "readinessProbe":{"httpGet":{"port":"http"},"periodSeconds":2},"livenessProbe":{"grpc":{"port":80}},
  "lifecycle":{"preStop":{"sleep":{"seconds":1}},"postStart":{"exec":{"command":["x"]}}},
  "securityContext":{"runAsUser":0,"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"seccompProfile":{"type":"RuntimeDefault"}},
  "volumeMounts":[{"name":"d","mountPath":"/d"}]}],
"ephemeralContainers":[{"name":"e","image":"e","tty":true}],
"volumes":[{"name":"d","persistentVolumeClaim":{"claimName":"data"}},{"name":"e"},{"name":"f","secret":{"secretName":"s","defaultMode":256}}]}}`))
	if err != nil {
		t.Fatal(err)
	}

	again, _, err := PodFromManifest(PodToManifest(p))
	if diff := diffMembers(flattenJSON(encodeTree(p)), flattenJSON(encodeTree(again))); err != nil || len(diff) > 0 {
		t.Errorf("%v, %v: %s", err, diff, PodToManifest(p))
	}
}

func TestSetOfSecondReadingKeepsItsPods(t *testing.T) {
	read := func() *Set {
		s, err := FromManifest([]byte(`{"apiVersion":"batch/v1","kind":"Job","metadata":{"name":"j"},"spec":{"template":{"spec":{"restartPolicy":"Never",
"enableServiceLinks":false,"containers":[{"name":"c","image":"c","terminationMessagePolicy":"FallbackToLogsOnError"}]}}}}`))
		if err != nil {
			t.Fatal(err)
		}
		return &s
	}

	stored, same, edited := read(), read(), read()
	stored.Pod.NoServiceLinks, stored.Pod.TerminationMessageFromLog, edited.Pod.Deadline = false, false, time.Hour
	keepSecondReading(stored, same)
	keepSecondReading(stored, edited)
	if same.templateHash() != stored.templateHash() || edited.Pod.Deadline == 0 {
		t.Errorf("the same is %+v, and the edited one %+v", same.Pod, edited.Pod)
	}
}
