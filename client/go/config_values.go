package quorate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"strconv"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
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
	history = append(history[:surplus], OpCreate(fmt.Sprintf("%s/%010d", path, revision), data))
	return revision, change, history, err
}

func configPath(name string) (string, error) {
	if len(name) > configNameMax || !configLabels.MatchString(name+".") {
		return "", failure.BadArguments("name %q must be dot-separated DNS labels, of at most %d bytes", name, configNameMax)
	}
	return configRoot + "/" + name, nil
}
