package quorate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"strconv"
	"time"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	configRoot         = "/quorate/config"
	configRevisionsMax = 32
	configBytesMax     = 64 << 10
	configNameMax      = 253
)

// configLabels matches DNS labels that each end with a dot.
var configLabels = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+$`)

// ConfigValue is one revision of a named configuration value. The chroot and the namespace do not apply to its name.
type ConfigValue struct {
	Data []byte
	// Revision counts from 1. It is 0 if the value is not set.
	Revision int
}

// ConfigRevision is an entry in the history of a configuration value.
type ConfigRevision struct {
	ConfigValue
	// Zxid and Time are those of the transaction that wrote the revision.
	Zxid uint64
	Time time.Time
}

// ConfigValue returns a configuration value, or fails with [ErrNoNode].
func (c *Client) ConfigValue(ctx context.Context, name string) (ConfigValue, error) {
	path, err := configPath(name)
	if err != nil {
		return ConfigValue{}, err
	}
	node, err := c.get(ctx, path)
	if err != nil {
		return ConfigValue{}, err
	}
	return ConfigValue{Data: node.Data, Revision: int(node.Stat.Version) + 1}, nil
}

// WatchConfigValue yields the current value, even if it is not set, and then each change. It may skip revisions that
// have already passed, and continues after any outage. An error is the last item.
func (c *Client) WatchConfigValue(ctx context.Context, name string) iter.Seq2[ConfigValue, error] {
	path, err := configPath(name)
	if err != nil {
		return func(yield func(ConfigValue, error) bool) { yield(ConfigValue{}, err) }
	}
	return observation[ConfigValue]{
		serverPath: path,
		kind:       pb.WatchKind_WATCH_KIND_PERSISTENT,
		read:       func(ctx context.Context) (ConfigValue, error) { return c.ConfigValue(ctx, name) },
		isAffected: func(_ ConfigValue, event *pb.WatchEvent) bool { return event.Kind != ChildrenChanged },
		isSame:     func(a, b ConfigValue) bool { return a.Revision == b.Revision && bytes.Equal(a.Data, b.Data) },
	}.values(ctx, c)
}

// SetConfigValue stores a new revision of up to 64 KiB, and returns its number. The cluster keeps the last 32.
func (c *Client) SetConfigValue(ctx context.Context, name string, data []byte) (int, error) {
	return c.setConfigValue(ctx, name, data, nil)
}

// SetConfigValueIf is like [Client.SetConfigValue], but fails with [ErrBadVersion] unless revision is the current one.
// 0 means that the value must not be set.
func (c *Client) SetConfigValueIf(ctx context.Context, name string, data []byte, revision int) (int, error) {
	return c.setConfigValue(ctx, name, data, &revision)
}

// ConfigHistory returns the retained revisions of a value, oldest first. A value that is not set has none.
func (c *Client) ConfigHistory(ctx context.Context, name string) (history []ConfigRevision, err error) {
	path, err := configPath(name)
	if err != nil {
		return nil, err
	}
	list := &pb.List{Path: path, WithStat: true, WithData: true}
	reply, err := c.perform(ctx, &sessionpb.Request{Operation: &sessionpb.Request_List{List: list}})
	if err != nil && !errors.Is(err, ErrNoNode) {
		return nil, err
	}
	for _, child := range reply.GetRead().GetChildren().GetChildren() {
		number, err := strconv.ParseUint(child.Name, 10, 32)
		if err != nil {
			continue
		}
		if child.Stat == nil {
			return nil, failure.New(pb.ErrorKind_ERROR_KIND_NO_AUTH, "cannot read "+path+"/"+child.Name)
		}
		value := ConfigValue{Data: child.Data, Revision: int(number)}
		history = append(history, ConfigRevision{value, child.Stat.Mzxid, time.UnixMilli(child.Stat.MtimeMs)})
	}
	return history, nil
}

// RollBackConfigValue stores the data of an earlier revision as a new one, and returns the new number. It fails with
// [ErrNoNode] if that revision is not retained.
func (c *Client) RollBackConfigValue(ctx context.Context, name string, revision int) (int, error) {
	path, err := configPath(name)
	if err != nil {
		return 0, err
	}
	node, err := c.get(ctx, revisionPath(path, revision))
	if err != nil {
		return 0, err
	}
	return c.SetConfigValue(ctx, name, node.Data)
}

// DeleteConfigValue deletes a value with its history, or fails with [ErrNoNode].
func (c *Client) DeleteConfigValue(ctx context.Context, name string) error {
	path, err := configPath(name)
	if err == nil {
		_, err = c.deleteTree(ctx, path)
	}
	return err
}

func (c *Client) setConfigValue(ctx context.Context, name string, data []byte, expected *int) (int, error) {
	path, err := configPath(name)
	if err != nil {
		return 0, err
	}
	if len(data) > configBytesMax {
		message := fmt.Sprintf("the value has %d bytes, but the limit is %d", len(data), configBytesMax)
		return 0, failure.New(pb.ErrorKind_ERROR_KIND_TOO_LARGE, message)
	}
	// A value is never null.
	data = append([]byte{}, data...)
	for {
		revision, change, history, err := c.planRevision(ctx, path, data)
		if err != nil {
			return 0, err
		}
		if expected != nil && *expected != revision-1 {
			message := fmt.Sprintf("%s is at revision %d, not %d", name, revision-1, *expected)
			return 0, failure.New(pb.ErrorKind_ERROR_KIND_BAD_VERSION, message)
		}
		if _, err = c.perform(ctx, multiRequest(append(change, history...)...)); err == nil {
			return revision, nil
		}
		// Another writer makes the change fail. A conflict in the history alone would only repeat itself.
		isConflict := errors.Is(err, ErrBadVersion) || errors.Is(err, ErrNodeExists) || errors.Is(err, ErrNoNode)
		if !isConflict || int(failure.From(err).Detail.GetOperation()) >= len(change) {
			return 0, err
		}
	}
}

// planRevision returns the operations on the value's node, and those on its children, which store the revisions.
func (c *Client) planRevision(
	ctx context.Context, path string, data []byte,
) (revision int, change, history []Op, err error) {
	reply, err := c.perform(ctx, listRequest(path))
	current := reply.GetRead().GetChildren()
	switch {
	case err == nil:
		revision = int(current.Stat.Version) + 2
		change = []Op{OpSet(path, data, current.Stat.Version)}
	case errors.Is(err, ErrNoNode):
		revision = 1
		var missing []string
		missing, err = c.missingNodes(ctx, "/", path)
		for _, ancestor := range missing[:max(0, len(missing)-1)] {
			change = append(change, OpCreate(ancestor, nil))
		}
		change = append(change, OpCreate(path, data))
	}
	// A value that was copied without its version has revisions from this number on. They are older than all others.
	var own []Op
	collisions := 0
	for _, child := range current.GetChildren() {
		number, err := strconv.ParseUint(child.Name, 10, 32)
		switch {
		case err != nil:
		case int(number) < revision:
			own = append(own, OpDelete(path+"/"+child.Name, AnyVersion))
		default:
			history = append(history, OpDelete(path+"/"+child.Name, AnyVersion))
			if int(number) == revision {
				collisions = 1
			}
		}
	}
	history = append(history, own...)
	surplus := max(collisions, len(history)+1-configRevisionsMax)
	history = append(history[:surplus], OpCreate(revisionPath(path, revision), data))
	return revision, change, history, err
}

func revisionPath(path string, revision int) string { return fmt.Sprintf("%s/%010d", path, revision) }

func configPath(name string) (string, error) {
	if len(name) > configNameMax || !configLabels.MatchString(name+".") {
		return "", failure.BadArguments("name %q must be dot-separated DNS labels, of at most %d bytes", name, configNameMax)
	}
	return configRoot + "/" + name, nil
}
