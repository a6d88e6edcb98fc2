name: Bug report
description: Something does not work as the manual says. For a vulnerability, follow SECURITY.md instead.
body:
  - type: textarea
    attributes:
      label: What happened, and what did you expect?
      description: Include the exact error, and its time in UTC.
    validations: {required: true}
  - type: textarea
    attributes:
      label: Steps to reproduce
      description: Say whether they work on `quorated dev`, and whether an earlier release behaved differently.
    validations: {required: true}
  - type: input
    attributes:
      label: Versions
      description: The output of `quorated --version`, and the client library or program with its version.
    validations: {required: true}
  - type: textarea
    attributes:
      label: Deployment
      description: The number of members, the platform, limits on CPU and memory, and the settings that you have changed.
  - type: textarea
    attributes:
      label: Status and logs
      description: >-
        The output of `quorate cluster status`, `cluster check` and `cluster events`, and each member's log from
        around that time. Remove secrets, and do not attach a snapshot, which contains all data.
      render: text
