package apps

import (
	"context"
	"errors"
	"testing"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

func init() { scenarios["restore"] = scenario{controller: restore, test: testRestore} }

// restore fills a new volume with a Job. If the Job can't be started, it gives the volume back, and begins again when the
// claim is gone. The buggy twin starts the Job only in the pass that has created the claim.
func restore(mgr ctrl.Manager, buggy bool) error {
	c, live := mgr.GetClient(), mgr.GetAPIReader()
	return ctrl.NewControllerManagedBy(mgr).For(&App{}).Owns(&corev1.PersistentVolumeClaim{}).Owns(&batchv1.Job{}).Complete(forApps(c, func(ctx context.Context, app *App) error {
		if app.Status.Phase == "Restored" {
			return nil
		}
		app.Status.Phase = "Restoring"
		claim := &corev1.PersistentVolumeClaim{ObjectMeta: childOf(app, app.Name+"-data")}
		job := &batchv1.Job{ObjectMeta: childOf(app, app.Name+"-restore")}

		err := live.Get(ctx, client.ObjectKeyFromObject(claim), claim)
		fresh := apierrors.IsNotFound(err)
		if fresh {
			claim.Spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce}
			claim.Spec.Resources.Requests = corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}
			err = c.Create(ctx, claim)
		}
		if err != nil {
			return err
		}
		if claim.DeletionTimestamp != nil { // It goes once no Pod uses it, and that starts the next pass.
			return client.IgnoreNotFound(c.Delete(ctx, job, client.PropagationPolicy(metav1.DeletePropagationBackground)))
		}

		switch err := live.Get(ctx, client.ObjectKeyFromObject(job), job); {
		case err == nil:
			if job.Status.Succeeded > 0 {
				app.Status.Phase = "Restored"
			}
			return nil
		case !apierrors.IsNotFound(err):
			return err
		case buggy && !fresh:
			return nil // Never restore over a volume that was there before.
		}
		job.Spec.Template.Spec = corev1.PodSpec{
			RestartPolicy: corev1.RestartPolicyOnFailure,
			Containers: []corev1.Container{{Name: "restore", Image: "restore", Args: []string{app.Spec.Config},
				VolumeMounts: []corev1.VolumeMount{{Name: "data", MountPath: "/data"}}}},
			Volumes: []corev1.Volume{{Name: "data", VolumeSource: corev1.VolumeSource{
				PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: claim.Name}}}},
		}
		if err := c.Create(ctx, job); err != nil {
			return errors.Join(err, c.Delete(ctx, claim))
		}
		return nil
	}))
}

func testRestore(t *testing.T, namespace string) {
	app := createApp(t, namespace, AppSpec{Config: "monday"})
	job := &batchv1.Job{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "shop-restore"}}
	eventually(t, "the restore runs", func() bool { return exists(app) && app.Status.Phase == "Restoring" && exists(job) })
	eventually(t, "the Job is marked as done", func() bool {
		return k8s.Status().Patch(ctx, job, client.RawPatch(types.MergePatchType, []byte(`{"status":{"succeeded":1}}`))) == nil
	})
	eventually(t, "the app is restored", func() bool { return exists(app) && app.Status.Phase == "Restored" })
}
