package main

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// facts is facts.json in the archive: what the release has served and issued.
type facts struct {
	Objects map[string]any // by the path of the list and the object's name
	Pods    map[string]pod // by name

	// These credentials are valid for 100 years.
	Kubeconfig   string // of the administrator
	Login        string // of the user ann, in the group readers
	RevokedLogin string // of a user in that group who was revoked

	JoinToken        string // for workers, valid for ten years, which is the most
	RevokedJoinToken string
	CredentialIDs    []string // of the nodes' keys
}

type pod struct {
	UID, Node, App string
	Finished       bool
}

// lists are the paths of the objects that must read back.
var lists = []string{
	"/api/v1/namespaces?labelSelector=team",
	shopPath + "/configmaps",
	shopPath + "/secrets",
	shopPath + "/serviceaccounts",
	shopPath + "/services",
	shopPath + "/persistentvolumeclaims",
	shopPath + "/resourcequotas",
	"/apis/apps/v1/namespaces/shop/deployments",
	"/apis/apps/v1/namespaces/shop/replicasets",
	"/apis/apps/v1/namespaces/shop/statefulsets",
	"/apis/apps/v1/namespaces/shop/daemonsets",
	"/apis/batch/v1/namespaces/shop/jobs",
	"/apis/batch/v1/namespaces/shop/cronjobs",
	"/apis/coordination.k8s.io/v1/namespaces/shop/leases",
	"/apis/networking.k8s.io/v1/namespaces/shop/ingresses",
	"/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies",
	"/apis/policy/v1/namespaces/shop/poddisruptionbudgets",
	"/apis/rbac.authorization.k8s.io/v1/namespaces/shop/roles",
	"/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings",
	"/apis/rbac.authorization.k8s.io/v1/clusterroles?fieldSelector=metadata.name=shop-nodes",
	"/apis/rbac.authorization.k8s.io/v1/clusterrolebindings?fieldSelector=metadata.name=shop-nodes",
	"/apis/scheduling.k8s.io/v1/priorityclasses?fieldSelector=metadata.name=shop-first",
	"/apis/apiextensions.k8s.io/v1/customresourcedefinitions?fieldSelector=metadata.name=widgets.example.com",
	"/apis/example.com/v1/namespaces/shop/widgets",
}

// readObjects leaves out the members that a running cluster changes.
func readObjects(api client) (map[string]any, error) {
	objects := map[string]any{}

	for _, path := range lists {
		var list struct{ Items []map[string]any }

		err := api.getJSON(path, &list)
		if err != nil {
			return nil, err
		}

		if len(list.Items) == 0 {
			return nil, fmt.Errorf("%s has no items", path)
		}

		for _, item := range list.Items {
			metadata, _ := item["metadata"].(map[string]any)
			delete(item, "status")
			delete(metadata, "resourceVersion")
			delete(metadata, "managedFields")

			resource, _, _ := strings.Cut(path, "?")
			objects[fmt.Sprint(resource, "/", metadata["name"])] = item
		}
	}

	return objects, nil
}

// readPods fails unless each pod is ready or has succeeded.
func readPods(api client) (map[string]pod, error) {
	type condition struct{ Type, Status string }

	var list struct {
		Items []struct {
			Metadata struct {
				Name, UID string
				Labels    map[string]string
			}
			Spec   struct{ NodeName string }
			Status struct {
				Phase             string
				Conditions        []condition
				ContainerStatuses any
			}
		}
	}

	err := api.getJSON(shopPath+"/pods", &list)
	if err != nil {
		return nil, err
	}

	pods := map[string]pod{}
	for _, item := range list.Items {
		finished := item.Status.Phase == "Succeeded"
		if !finished && !slices.Contains(item.Status.Conditions, condition{"Ready", "True"}) {
			return nil, fmt.Errorf("pod %s is not ready: %+v", item.Metadata.Name, item.Status)
		}

		pods[item.Metadata.Name] = pod{item.Metadata.UID, item.Spec.NodeName, item.Metadata.Labels["app"], finished}
	}

	return pods, nil
}

// compareJSON reports where a value differs from the released value. Objects may gain members.
func compareJSON(path string, released, now any) error {
	var errs []error

	switch released := released.(type) {
	case map[string]any:
		members, ok := now.(map[string]any)
		if !ok {
			return fmt.Errorf("%s was an object, and is %v", path, now)
		}

		for _, name := range slices.Sorted(maps.Keys(released)) {
			errs = append(errs, compareJSON(path+" "+name, released[name], members[name]))
		}

	case []any:
		elements, _ := now.([]any)
		if len(elements) != len(released) {
			return fmt.Errorf("%s was %v, and is %v", path, released, now)
		}

		for i := range released {
			errs = append(errs, compareJSON(fmt.Sprint(path, " ", i), released[i], elements[i]))
		}

	default:
		if !reflect.DeepEqual(released, now) {
			return fmt.Errorf("%s was %v, and is %v", path, released, now)
		}
	}

	return errors.Join(errs...)
}
