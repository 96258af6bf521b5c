package scenarios

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// startCronJob returns the path of the first job of a new CronJob.
func startCronJob(c *servertest.Cluster, spec string) string {
	c.Do("POST", setsBatch+"cronjobs", setManifest("batch/v1", "CronJob", "schedule: '* * * * *', "+spec))
	return setsBatch + "jobs/" + c.Await(setsBatch+"cronjobs/web", "status.active.#", "1").At("status.active.0.name")
}

func awaitEventOfKind(c *servertest.Cluster, kind, reason string) {
	c.T.Helper()
	c.Await(coreNS+"events?fieldSelector=involvedObject.kind="+kind+",reason="+reason, "items.0.reason", reason)
}

func TestAQueueAdmitsAndEvictsAJob(t *testing.T) {
	scale.Gate(t)

	const spec = "suspend: true, backoffLimit: 0, " + setsJob + ", podFailurePolicy: " +
		"{rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget}]}]}"
	steer := func(t *testing.T, c *servertest.Cluster, job string) {
		for _, flavor := range []string{"a", "b", "a"} {
			expectOfSet(t, settledSet(c, job),
				"status.conditions.0.status=True status.startTime=<nil> status.failed=<nil>")
			expectOfSet(t, c.Get(coreNS+"pods"), "items.#=0")
			c.Refused(422, "spec.template", "STRATEGIC", job, setImagePatch("other"))

			c.Do("MERGE", job, "spec: {suspend: false, template: {metadata: {labels: {flavor: "+flavor+"}, "+
				"annotations: {queue: q}}, spec: {tolerations: [{key: "+flavor+", operator: Exists}]}}}")
			expectOfSet(t, settledSet(c, job), "status.ready=1 status.conditions.0.reason=JobResumed "+
				"spec.podFailurePolicy.rules.#=1 spec.podFailurePolicy.rules.0.onPodConditions.0.type=DisruptionTarget")
			expectOfSet(t, c.Get(coreNS+"pods"),
				"items.#=1 items.0.metadata.labels.flavor="+flavor+" items.0.spec.tolerations.0.key="+flavor)

			const restore = "spec: {template: {metadata: {labels: {flavor: null}, annotations: null}, " +
				"spec: {tolerations: null}}}"
			c.Refused(422, "spec.template", "MERGE", job, restore)
			c.Do("MERGE", job, "spec: {suspend: true}")
			c.Do("MERGE", job+"/status", "status: {startTime: null}")
			c.Await(job, "status.conditions.0.status", "True")
			expectOfSet(t, c.Do("MERGE", job, restore), "spec.template.metadata.labels.flavor=<nil>")
		}

		awaitEventOfKind(c, "Job", "Suspended")
		awaitEventOfKind(c, "Job", "Resumed")
	}

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		c.Do("POST", setsBatch+"jobs", setManifest("batch/v1", "Job", spec))
		steer(t, c, setsBatch+"jobs/web")

		job := startCronJob(c, "concurrencyPolicy: Forbid, jobTemplate: {spec: {"+spec+"}}")
		steer(t, c, job)
		c.Do("DELETE", job, "")
		awaitEventOfKind(c, "CronJob", "MissingJob")
	})
}

func TestAJobJudgesTheConditionThatAClientGivesAPendingPod(t *testing.T) {
	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		c.Do("POST", setsBatch+"jobs", setManifest("batch/v1", "Job",
			"podFailurePolicy: {rules: [{action: FailJob, onPodConditions: [{type: ConfigIssue}]}]}, "+
				strings.Replace(setsJob, "Never", "Never, nodeSelector: {a: b}", 1)))

		pod := coreNS + "pods/" + settledSet(c, coreNS+"pods").At("items.0.metadata.name")
		c.Do("STRATEGIC", pod+"/status", "status: {conditions: [{type: ConfigIssue, status: 'True'}]}")
		c.Do("DELETE", pod, "")
		expectOfSet(t, settledSet(c, setsBatch+"jobs/web"),
			"status.conditions.1.reason=PodFailurePolicy status.failed=1")
		expectOfSet(t, c.Get(coreNS+"pods"), "items.#=0")
	})
}

func TestEachContainerOfAnIndexedJobKnowsItsIndex(t *testing.T) {
	runSets(t, func(t *testing.T, c *servertest.Cluster, node *cluster.Node) {
		c.Do("POST", setsBatch+"jobs", setManifest("batch/v1", "Job", "completionMode: Indexed, "+
			"template: {spec: {restartPolicy: Never, initContainers: [{name: a, image: a}], "+
			"containers: [{name: b, image: a, env: [{name: JOB_COMPLETION_INDEX, value: own}]}, "+
			"{name: c, image: a}]}}"))
		expectOfSet(t, settledSet(c, coreNS+"pods"), "items.0.spec.initContainers.0.env.0.value=0 "+
			"items.0.spec.containers.0.env.#=1 items.0.spec.containers.1.env.0.value=0")

		values := ""
		for _, container := range listPodRows(t, node)[0].AllContainers() {
			values += container.Env["JOB_COMPLETION_INDEX"] + " "
		}
		if values != "0 own 0 " {
			t.Errorf("the containers have the indexes %q", values)
		}
	})
}

func TestFinalizersHoldAJobThatTheClusterDeletes(t *testing.T) {
	scale.Gate(t)

	const ending = "jobTemplate: {spec: {activeDeadlineSeconds: 20, " + setsJob
	for name, spec := range map[string]string{
		"TTL":     ending + ", ttlSecondsAfterFinished: 5}}",
		"history": ending + "}}, failedJobsHistoryLimit: 0",
		"Replace": "jobTemplate: {spec: {" + setsJob + "}}, concurrencyPolicy: Replace",
	} {
		t.Run(name, func(t *testing.T) {
			runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
				job := startCronJob(c, spec)
				held := c.Do("MERGE", job, "metadata: {finalizers: [example.com/seen]}")
				if !strings.Contains(held.Body, `cronjob-scheduled-timestamp":"2000-01-01T00:01:00Z"`) {
					t.Errorf("the job lacks its time: %s", held.Body)
				}

				time.Sleep(70 * time.Second)
				expectOfSet(t, c.Get(job), "metadata.deletionGracePeriodSeconds=0")
				expectOfSet(t, c.Get(setsBatch+"jobs"), "items.#=2")
				expectOfSet(t, c.Get(coreNS+"pods"), "items.#=1")

				c.Do("MERGE", job, "metadata: {finalizers: null}")
				expectOfSet(t, c.Get(setsBatch+"jobs"), "items.#=1")
				awaitEventOfKind(c, "CronJob", "SuccessfulCreate")
				if name == "Replace" {
					awaitEventOfKind(c, "CronJob", "SuccessfulDelete")
				} else {
					awaitEventOfKind(c, "CronJob", "SawCompletedJob")
				}
			})
		})
	}
}
