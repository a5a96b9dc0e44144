package kubernetes

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
)

// A change of an object, as its writer and all watches see it.
type change struct {
	kind watch.EventType
	// The object's content after the change, or before its deletion. No two writes of an object have the same content.
	content string
	// 0 for an acknowledged deletion, whose answer has no revision.
	revision uint64
}

// Whether the change `seen` by a watch is this one.
func (c change) is(seen change) bool {
	return c.kind == seen.kind && c.content == seen.content && (c.revision == 0 || c.revision == seen.revision)
}

// An object, which only one goroutine writes.
type object struct {
	namespace, name string
	// All acknowledged changes.
	made []change
	// The last change, if its outcome is unknown: then the object is not written any more.
	doubtful *change
}

func (o *object) exists() bool {
	return len(o.made) > 0 && o.made[len(o.made)-1].kind != watch.Deleted
}

// Creates the object or, if it exists, updates or deletes it.
//
// An error means that a change was lost: the object was not as expected.
func (o *object) change(ctx context.Context, client kubernetes.Interface) error {
	maps := client.CoreV1().ConfigMaps(o.namespace)
	next := change{kind: watch.Added, content: strconv.Itoa(len(o.made))}
	wanted := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: o.namespace, Name: o.name},
		Data:       map[string]string{"content": next.content},
	}
	var answer *corev1.ConfigMap
	var err error
	if !o.exists() {
		answer, err = maps.Create(ctx, wanted, metav1.CreateOptions{})
	} else {
		last := o.made[len(o.made)-1]
		revision := strconv.FormatUint(last.revision, 10)
		if rand.IntN(4) > 0 {
			next.kind, wanted.ResourceVersion = watch.Modified, revision
			answer, err = maps.Update(ctx, wanted, metav1.UpdateOptions{})
		} else {
			next.kind, next.content = watch.Deleted, last.content
			err = maps.Delete(ctx, o.name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{ResourceVersion: &revision}})
		}
	}
	switch {
	case apierrors.IsConflict(err), apierrors.IsNotFound(err), apierrors.IsAlreadyExists(err):
		return fmt.Errorf("%s/%s is not as it was left after %+v: %w", o.namespace, o.name, o.made, err)
	case err != nil:
		o.doubtful = &next
		return nil
	case answer != nil:
		next.revision, err = strconv.ParseUint(answer.ResourceVersion, 10, 64)
	}
	o.made = append(o.made, next)
	return err
}

// Checks the changes of the object that a watch has seen.
func (o *object) judge(seen []change) error {
	for i, made := range o.made {
		if i >= len(seen) || !made.is(seen[i]) {
			return fmt.Errorf("%s/%s: change %d was %+v, but the watch has seen %+v", o.namespace, o.name, i, made, seen)
		}
	}
	more := seen[len(o.made):]
	if len(more) == 0 || len(more) == 1 && o.doubtful != nil && o.doubtful.is(more[0]) {
		return nil
	}
	return fmt.Errorf("%s/%s: the watch has seen more than was made: %+v", o.namespace, o.name, more)
}
