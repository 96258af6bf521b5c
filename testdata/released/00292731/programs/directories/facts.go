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

	Kubeconfig string // of the administrator, valid for 100 years
	TakenPod   string // from the pool rooms

	Key, RevokedKey    string // of the sandbox service
	Sandbox, Snapshots any    // as the service has shown them
}

type pod struct {
	UID, App string
	Spec     any
	Marks    map[string]string // the conditions that show a take, an expiry and a protection
}

const admissionPath = "/apis/admissionregistration.k8s.io/v1"

// lists are the paths of the objects that must read back.
var lists = []string{
	"/api/v1/namespaces?labelSelector=team",
	shopPath + "/secrets",
	shopPath + "/limitranges",
	shopPath + "/persistentvolumeclaims",
	"/apis/apps/v1/namespaces/shop/deployments",
	"/apis/apps/v1/namespaces/shop/statefulsets",
	"/apis/apps/v1/namespaces/sandboxes/deployments",
	admissionPath + "/mutatingadmissionpolicies",
	admissionPath + "/mutatingadmissionpolicybindings",
	admissionPath + "/validatingadmissionpolicies",
	admissionPath + "/validatingadmissionpolicybindings",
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

// readPods fails unless each pod is ready.
func readPods(api client) (map[string]pod, error) {
	type condition struct{ Type, Status, Message string }

	var list struct {
		Items []struct {
			Metadata struct {
				Name, UID string
				Labels    map[string]string
			}
			Spec   map[string]any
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
		p := pod{UID: item.Metadata.UID, App: item.Metadata.Labels["app"], Spec: item.Spec, Marks: map[string]string{}}
		isReady := false

		for _, c := range item.Status.Conditions {
			switch name := strings.TrimPrefix(c.Type, "clusterparts.github.io/"); name {
			case "Ready":
				isReady = c.Status == "True"
			case "Taken", "Expires":
				p.Marks[name] = c.Message
			case "Protected":
				p.Marks[name] = c.Status
			}
		}

		if !isReady {
			return nil, fmt.Errorf("pod %s is not ready: %+v", item.Metadata.Name, item.Status)
		}

		pods[item.Metadata.Name] = p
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
