//! The places of `x-revoada`.

use super::*;

const OF_SERVICE: &str = "belongs in services.NAME.x-revoada";
const OF_VOLUME: &str = "belongs in volumes.NAME.x-revoada";

#[test]
fn the_extension_is_refused_where_it_has_no_effect_with_its_right_place() {
    let mounted = |rest: &str| service("volumes: ['db:/d']") + rest;
    for (file, expected) in [
        (
            service("") + "x-revoada: {size: 1g}",
            format!("x-revoada: has no effect here: size {OF_VOLUME}"),
        ),
        (
            service("deploy: {x-revoada: {image_volumes: discard}}"),
            format!("services.a.deploy.x-revoada: has no effect here: image_volumes {OF_SERVICE}"),
        ),
        (
            service("") + "networks: {n: {x-revoada: {proxy_protocol: true}}}",
            format!("networks.n.x-revoada: has no effect here: proxy_protocol {OF_SERVICE}"),
        ),
        (
            service("x-revoada: {size: 1g}"),
            format!("services.a.x-revoada.size: has no effect here: it {OF_VOLUME}"),
        ),
        (
            mounted("volumes: {db: {x-revoada: {size: 1g, image_volumes: keep}}}"),
            format!("volumes.db.x-revoada.image_volumes: has no effect here: it {OF_SERVICE}"),
        ),
        (
            service("volumes: [{type: volume, target: /d, x-revoada: {size: 1g}}]"),
            OF_VOLUME.to_owned(),
        ),
        (
            service("") + "volumes: {db: {x-revoada: {size: 1g}}}",
            "volumes.db.x-revoada: has no effect: no service mounts this volume".to_owned(),
        ),
        (
            service("") + "  b: {image: i, network_mode: 'service:a', x-revoada: {image_volumes: discard}}",
            "services.b.x-revoada.image_volumes: has no effect here: it belongs in services.a.x-revoada".to_owned(),
        ),
    ] {
        let problems = empty().problems(&file);
        assert!(problems.contains(&expected), "{file}\n{problems}");
    }
}

#[test]
fn the_extension_may_hold_an_anchor_and_mirror_the_volume_of_another_profile() {
    let anchor = "x-revoada: &own {image_volumes: discard}\n".to_owned() + &service("x-revoada: *own");
    assert!(empty().admit(&anchor).job.task_groups[0].meta.discards_image_volumes);
    let rest = "  b: {image: i, profiles: [p], volumes: ['db:/d']}\nvolumes: {db: {x-revoada: {size: 1g}}}";
    assert_eq!(empty().admit(&(service("") + rest)).job.task_groups.len(), 1);
}

#[test]
fn a_service_asks_to_be_exclusive_also_in_the_network_of_another() {
    let guest = service("") + "  b: {image: i, network_mode: 'service:a', x-revoada: {exclusive: true}}";
    for (file, expected) in [
        (service("x-revoada: {exclusive: true}"), true),
        (service("x-revoada: {exclusive: false}"), false),
        (guest, true),
    ] {
        let job = empty().admit(&file).job;
        assert_eq!(job.is_exclusive(&job.task_groups[0]), expected, "{file}");
    }
    for own in ["x-revoada: {exclusive: ture}", "x-revoada: {exclusiv: true}"] {
        assert!(empty().problems(&service(own)).contains("x-revoada.exclusiv"), "{own}");
    }
}

#[test]
fn copies_count_for_a_volume_or_for_all_new_ones_and_one_opts_out() {
    let volumes = "volumes: {a: {x-revoada: {copies: 1}}, b: {x-revoada: {copies: 4}}}\nx-revoada: {copies: 3}";
    let job = empty().admit(&(service("volumes: ['a:/a', 'b:/b']") + volumes)).job;
    let group = &job.task_groups[0];
    assert_eq!(
        (group.meta.copies, &group.meta.ordinary_volumes),
        (Some(3), &vec!["myshop_a".to_owned()])
    );
    let options = group.declared_mirror("myshop_b", 0).unwrap();
    assert!(options.is_thin() && options.copies == 4);
}
