//! Finds the control groups of this process, and reads their quota of processor time.

use std::path::{Path, PathBuf};

/// Returns the lowest quota, in cores, of this process's control group and of the visible groups above it. Returns
/// `None` if there is no quota. The closure `read` returns the text of a file.
pub(super) fn quota(read: impl Fn(&Path) -> Option<String>) -> Option<f64> {
    group_folders("cpu", &read).iter().filter_map(|folder| quota_in(folder, &read)).min_by(f64::total_cmp)
}

/// Returns the folders that can have limits of `controller` for this process: those of its control group and of the
/// visible groups above it.
pub(super) fn group_folders(controller: &str, read: &impl Fn(&Path) -> Option<String>) -> Vec<PathBuf> {
    let [groups, mounts] =
        ["/proc/self/cgroup", "/proc/self/mountinfo"].map(|path| read(Path::new(path)).unwrap_or_default());
    mounts.lines().filter_map(|mount| visible_groups(controller, mount, &groups)).flatten().collect()
}

/// Returns the folders of this process's group and of those above it. `mount` is a line of `/proc/self/mountinfo`, and
/// `groups` is the text of `/proc/self/cgroup`. Returns `None` unless the mount can show the limits of `controller`.
fn visible_groups(controller: &str, mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let (place, system) = mount.split_once(" - ")?;
    let (mut place, mut system) = (place.split(' '), system.split(' '));
    // The root is the group that appears at the mount point. In a container it is usually the container's own.
    let (root, mount_point) = (unescape(place.nth(3)?), unescape(place.next()?));
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let is_version_2 = match system.next()? {
        "cgroup2" => true,
        "cgroup" if has_controller(system.nth(1)?) => false,
        _ => return None,
    };
    let own = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_it = if is_version_2 { controllers.is_empty() } else { has_controller(controllers) };
        is_it.then_some(path)
    })?;
    let below = Path::new(own).strip_prefix(root).ok()?;
    Some(below.ancestors().map(|group| Path::new(&mount_point).join(group)).collect())
}

/// Restores the spaces and backslashes in a path of `/proc/self/mountinfo`. The names of systemd's groups have some.
fn unescape(path: &str) -> String {
    path.replace(r"\040", " ").replace(r"\134", r"\")
}

/// Returns the quota of the group in `folder`. Without a quota, version 2 has `max` there and version 1 has `-1`.
fn quota_in(folder: &Path, read: &impl Fn(&Path) -> Option<String>) -> Option<f64> {
    let file = |name: &str| read(&folder.join(name));
    let text =
        file("cpu.max").or_else(|| Some(format!("{} {}", file("cpu.cfs_quota_us")?, file("cpu.cfs_period_us")?)))?;
    let mut numbers = text.split_whitespace().map(|number| number.parse::<u64>().ok().filter(|number| *number > 0));
    Some(numbers.next()?? as f64 / numbers.next()?? as f64)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const V2: &str = "29 1 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";
    const V1: &str =
        "30 1 0:27 / /set rw - cgroup cgroup rw,cpuset\n31 1 0:28 / /cg rw - cgroup cgroup rw,cpu,cpuacct\n";
    const V1_IN_CONTAINER: &str = r"31 1 0:28 /a\134x2db /cg ro - cgroup cgroup rw,cpu,cpuacct";

    fn quota_of(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<f64> {
        let all = [&[("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)], files].concat();
        quota(|path| all.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn version_2_quota_is_the_lowest_on_the_way_up() {
        assert_eq!(quota_of("0::/\n", V2, &[("/cg/cpu.max", "50000 100000\n")]), Some(0.5));
        assert_eq!(quota_of("0::/\n", V2, &[("/cg/cpu.max", "max 100000\n")]), None);
        let files = [
            ("/cg/pod/cpu.max", "250000 100000\n"),
            ("/cg/pod/box/cpu.max", "400000 100000\n"),
            ("/cg/other/cpu.max", "1000 100000\n"),
        ];
        assert_eq!(quota_of("0::/pod/box/broker\n", V2, &files), Some(2.5));
        assert_eq!(quota(|_| None), None);
    }

    #[test]
    fn version_1_quota_is_found_on_a_host_and_in_a_container() {
        let groups = "3:cpuset:/x\n2:cpu,cpuacct:/a\\x2db\n0::/\n";
        let own = [(r"/cg/a\x2db/cpu.cfs_quota_us", "75000\n"), (r"/cg/a\x2db/cpu.cfs_period_us", "50000\n")];
        assert_eq!(quota_of(groups, V1, &own), Some(1.5));
        let at_root = |quota| [("/cg/cpu.cfs_quota_us", quota), ("/cg/cpu.cfs_period_us", "100000\n")];
        assert_eq!(quota_of(groups, V1_IN_CONTAINER, &at_root("25000\n")), Some(0.25));
        assert_eq!(quota_of(groups, V1_IN_CONTAINER, &at_root("-1\n")), None);
        assert_eq!(quota_of("2:cpu:/elsewhere\n", V1_IN_CONTAINER, &at_root("25000\n")), None);
    }

    #[test]
    fn arbitrary_files_give_no_quota_or_a_positive_one() {
        let pieces =
            [V1, V2, "0::/\n", "1:cpu:/a\n", " - ", " ", "\n", ":", "/", "..", "é", "0", "7", "-1", "max", "\\"];
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let mut text = || -> String {
                (0..random.random_range(0..6)).map(|_| *pieces.choose(&mut random).expect("a piece")).collect()
            };
            let (groups, mounts, limit) = (text(), text(), format!("{} {}", text(), text()));
            if let Some(cores) = quota_of(&groups, &mounts, &[("/cg/cpu.max", &limit)]) {
                assert!(cores > 0.0 && cores.is_finite(), "{limit:?}");
            }
        }
    }
}
