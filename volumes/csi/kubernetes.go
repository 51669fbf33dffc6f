package csi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"k8s.io/client-go/rest"

	"agentdrive/internal/errs"
)

// kubernetes reads PersistentVolumes. A request has only a handle, which any number of
// them can share, with different attributes and reclaim policies.
type kubernetes struct {
	client *http.Client
	url    string
}

// persistentVolume has the fields that the driver reads.
type persistentVolume struct {
	Metadata struct{ Name string }
	Spec     struct {
		PersistentVolumeReclaimPolicy string
		CSI                           struct {
			Driver, VolumeHandle string
			VolumeAttributes     map[string]string
		}
	}
	Status struct{ Phase string }
}

func connectKubernetes() (*kubernetes, error) {
	config, err := rest.InClusterConfig()
	if err != nil {
		return nil, errs.E("", errs.Usage, "--check-volumes works only in a pod with a service account", err)
	}
	client, err := rest.HTTPClientFor(config)
	return &kubernetes{client, config.Host}, err
}

// withHandle returns the PersistentVolumes that have a volume ID. A nil k knows of none.
func (k *kubernetes) withHandle(ctx context.Context, id string) (found []persistentVolume, _ error) {
	if k == nil {
		return nil, nil
	}
	all, err := k.list(ctx)
	if err != nil {
		return nil, errs.E("", errs.Unavailable, "cannot list the PersistentVolumes", err)
	}
	for _, pv := range all {
		if pv.Spec.CSI.Driver == Name && pv.Spec.CSI.VolumeHandle == id {
			found = append(found, pv)
		}
	}
	return found, nil
}

func (k *kubernetes) list(ctx context.Context) ([]persistentVolume, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, k.url+"/api/v1/persistentvolumes", nil)
	if err != nil {
		return nil, err
	}
	res, err := k.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the API server answered %s", res.Status)
	}
	var list struct{ Items []persistentVolume }
	err = json.NewDecoder(res.Body).Decode(&list)
	return list.Items, err
}

// checkUnwanted returns errs.Refused unless every PersistentVolume with a volume ID is due for deletion.
func (k *kubernetes) checkUnwanted(ctx context.Context, id string) error {
	all, err := k.withHandle(ctx, id)
	for _, pv := range all {
		policy, phase := pv.Spec.PersistentVolumeReclaimPolicy, pv.Status.Phase
		if policy != "Delete" || phase != "Released" && phase != "Failed" {
			why := fmt.Sprintf("%s is kept for the PersistentVolume %s (%s, policy %s), which has the same handle", id, pv.Metadata.Name, phase, policy)
			return errs.E("", errs.Refused, why, nil).WithHint("set this one's persistentVolumeReclaimPolicy to Retain, or delete the other")
		}
	}
	return err
}
