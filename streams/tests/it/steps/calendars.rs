//! Days, weeks and months of time zones. The expected times are those that `date` of GNU prints.

use flowstone_streams::{Timestamp, Topic, Window, Windowed, json};

use super::{IN, app};

const COUNTS: Topic<String, Windowed<u64>> = Topic::new("counts", json());
const HOUR: i64 = 3600;

#[test]
fn window_has_the_bounds_of_its_zone_with_daylight_saving() {
    let rows = [
        (Window::day("Europe/Berlin"), 1_743_289_200, 23),       // 2025-03-30
        (Window::day("Europe/Berlin"), 1_761_429_600, 25),       // 2025-10-26
        (Window::day("America/Santiago"), 1_757_217_600, 23),    // 2025-09-07, which has no midnight
        (Window::day("Asia/Kathmandu"), 1_735_668_900, 24),      // 2025-01-01
        (Window::week("America/New_York"), 1_740_978_000, 167),  // 2025-03-03
        (Window::month("UTC"), 1_706_745_600, 696),              // 2024-02-01
        (Window::month("Australia/Sydney"), 1_759_240_800, 743), // 2025-10-01
    ];
    for (window, start, hours) in rows {
        let (app, (start, end)) =
            (app().jump_max(std::time::Duration::MAX), (start * 1000, (start + hours * HOUR) * 1000));
        app.stream(IN).window(window).count("counts").to(COUNTS);
        let mut test = app.test();
        for time in [start - 1, end - 1, start, end] {
            test.send(IN, Timestamp(time), "a".to_owned(), String::new());
            test.crash();
        }
        let found: Vec<_> = test.read(COUNTS).into_iter().map(|(_, it)| (it.start.0, it.end.0, it.value)).collect();
        assert_eq!((found[0].1, found[0].2, &found[1..]), (start, 1, &[(start, end, 2)][..]), "{window:?}");
    }
}

#[test]
#[should_panic(expected = "has the unknown time zone \"Berlin\"; use a name such as")]
fn unknown_zone_is_refused() {
    let app = app();
    app.stream(IN).window(Window::day("Berlin")).count("counts").to(COUNTS);
    drop(app.test());
}
